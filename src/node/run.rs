//! The life of a node, from its configuration to its end.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use erlmcp_peer::ClusterSecret;
use erlmcp_quota::{Readiness as ShareReadiness, Settings};
use erlmcp_raft::{NodeIdentity, Replica};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Launch;
use super::bind::{Bound, Ports};
use super::collector::Telemetry;
use super::error::NodeError;
use super::stop::{self, Hints, Signals};
use super::{operators, options, upstreams};
use crate::access::Access;
use crate::admin::{Admin, AdminToken, NodeState, Readiness, ReloadHandle, ReloadMode};
use crate::admission::{Gate, SharedBudget};
use crate::cluster::config_drift::ConfigDrift;
use crate::cluster::forwarding::Forwarding;
use crate::cluster::presence::Presence;
use crate::cluster::quota::{GuaranteeFile, ShareKeeper, ShareOptions};
use crate::cluster::reconciler::{self, Reconciler};
use crate::cluster::{drain, leader_log, metrics_sync};
use crate::config::{Config, FilesPlan, ServiceConfig};
use crate::monitor::{ClusterMetrics, Recorder};
use crate::net::{Clients, Ending, Listener, ListenerOptions, TlsAcceptor};
use crate::pipeline::{Pipeline, PipelineOptions, Snapshot};
use crate::router::{Router, TaskKey};
use crate::telemetry::Traces;
use crate::telemetry::metrics::History;
use crate::transport::{HttpProtocol, HttpService, LineProtocol};
use crate::upstream::Upstreams;
use crate::util::{affinity, clock};

/// Threads of Raft, quota and store. They are apart from those of the clients, so that a flood of requests
/// does not delay a heartbeat.
const CONTROL_THREADS: usize = 2;
/// The most threads of each runtime for calls that block (files, names).
const BLOCKING_THREADS: usize = 256;
/// Clients that can be refused at the same time while the node is full; within `connections.reserve_files`.
const REFUSED_MAX: usize = 256;
/// Interval of the samples for rates.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for which clients of a restarted node wait in the backlog until it has its share.
const SHARE_TIME: Duration = Duration::from_secs(2);
/// Interval at which that is checked.
const SHARE_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the node until a signal ends it.
///
/// # Errors
/// [`NodeError`]: why it could not start, or could not go on.
pub fn run(launch: Launch) -> Result<(), NodeError> {
    let config = &launch.config;
    let control = runtime("control", CONTROL_THREADS, false)?;
    let data = runtime("data", options::worker_threads(config), config.sections.runtime.cpu_binding)?;
    let bound = {
        let _inside = data.enter();
        Bound::bind(config, control.handle())?
    };
    data.block_on(run_node(launch, bound, control.handle()))
}

fn runtime(name: &'static str, threads: usize, is_pinned: bool) -> Result<Runtime, NodeError> {
    let mut builder = Builder::new_multi_thread();
    if is_pinned {
        affinity::pin_workers(&mut builder)
            .map_err(|source| NodeError::System { what: "read the CPU affinity", source })?;
    }
    builder
        .worker_threads(threads)
        .max_blocking_threads(BLOCKING_THREADS)
        .thread_name(name)
        .enable_all()
        .build()
        .map_err(|source| NodeError::System { what: "start threads", source })
}

async fn run_node(launch: Launch, bound: Bound, control: &Handle) -> Result<(), NodeError> {
    let mut signals = Signals::take()?;
    let hints = Hints::take()?;
    let config = &launch.config;
    let (identity, secret) = load_identity(&launch)?;
    let token = AdminToken::open(&config.admin_token_file)?;
    let task_key = TaskKey::derive(&secret.derive("task ids")).on_node(config.node_id);
    let drift = ConfigDrift::default();
    let cluster = ClusterMetrics::new(config.sections.monitor.sync_interval_ms, clock::monotonic_ms());
    let forwarding = Forwarding::new(&secret, config.node_id);
    let routes = forwarding.routes(metrics_sync::routes(drift.routes(), &cluster), &config.sections);
    let options = options::replica(&launch, identity, secret, bound.peer, routes);
    let replica = spawn_on(control, Replica::start(options)).await??;
    let files = options::files(config, launch.open_files);
    let ending = Ending::default();
    let readiness = Readiness::new(options::lease_ms(config), ending.state.clone());
    let service = Arc::new(options::service(config, &files));
    let (gate, share) = keep_share(&launch, &replica, service.http.connections_max, control);
    let upstreams = Arc::new(upstreams::start(&launch, &files, &gate, forwarding.states.clone())?);
    let comparing = drift.clone().watch(upstreams.clone(), replica.handle());
    let source = node_state(config, &files, gate, &replica, readiness, (upstreams.clone(), drift, cluster));
    let telling = metrics_sync::send(source.clone());
    let telemetry = Telemetry::start(config, &source, control, &ending.drain)?;
    let mut tasks = JoinSet::new();
    tasks.spawn(sample(source.clone(), ending.drain.clone()));
    let following = drain::follow(config.node_id, replica.handle().views(), ending.state.clone());
    let watching = leader_log::watch(replica.handle(), config.sections.raft.election_max_ms);
    let components = Components {
        service,
        source,
        token,
        task_key,
        traces: telemetry.traces.clone(),
        forwarding: forwarding.clone(),
        control: control.clone(),
    };
    let (reloader, presence) = serve(&launch, bound.ports, &mut tasks, &ending, components);
    let beside = async { tokio::join!(following, comparing, watching, telling, at_hangups(hints, reloader)) };
    tasks.spawn(ending.drain.clone().run_until_cancelled_owned(beside).map(|_| ()));
    tracing::info!(node = config.node_id, http = %config.http_listen, peers = %config.peer_listen, "started");

    let outcome = stop::wait(&mut signals, replica.fatal()).await;
    ending.state.stop();
    presence.update();
    let in_order = async {
        if let Ok(signal) = &outcome {
            tracing::info!(signal, "stopping; a second signal stops at once");
            tokio::time::sleep(Duration::from_millis(config.sections.drain.notice_ms)).await;
        }
        ending.drain.cancel();
        share.stop();
        // Suspended and forwarded calls have no connection here, and get the same time.
        let deadline = tokio::time::Instant::now() + Duration::from_millis(config.sections.drain.timeout_ms);
        ending.drained.cancelled().await;
        let calls = upstreams.suspended_calls_ended().then(|()| forwarding.served());
        let _ = tokio::time::timeout_at(deadline, calls).await;
        presence.leave().await;
        // Only now, when no connection is open.
        tokio::join!(upstreams.stop(), share.given_back(), telemetry.stop());
    };
    tokio::select! {
        () = in_order => {
            spawn_on(control, replica.stop()).await??;
            // Last of all: until then balancers and orchestrators are answered.
            ending.close.cancel();
            stop::join(tasks, &mut signals).await;
        }
        signal = signals.next() => {
            tracing::warn!(signal, "stopping at once");
            spawn_on(control, replica.stop_at_once()).await??;
        }
    }
    outcome.map(|_| ())
}

/// Admits connections, at most `ceiling`, and keeps the node's share of the limit. The data directory must be
/// locked by now.
fn keep_share(launch: &Launch, replica: &Replica, ceiling: u32, control: &Handle) -> (Gate, ShareKeeper) {
    let (config, share) = (&launch.config, ShareKeeper::default());
    let holder = options::lease_holder(launch, &replica.started_as);
    let file = GuaranteeFile::new(&config.node_dir, holder.incarnation);
    let gate = Gate::new(Settings { holder, guaranteed: file.read(), ceiling }, Arc::default());
    let configured = options::limits(config);
    let keeping = ShareOptions { gate: gate.clone(), replica: replica.handle(), holder, file, configured };
    control.spawn(share.run(keeping));
    (gate, share)
}

/// Service for clients and operators.
struct Components {
    service: Arc<ServiceConfig>,
    source: Arc<NodeState>,
    token: AdminToken,
    task_key: TaskKey,
    traces: Traces,
    forwarding: Forwarding,
    control: Handle,
}

/// Puts providers, router, edge and admin surface together behind the HTTP port.
fn serve(
    launch: &Launch,
    ports: Ports,
    tasks: &mut JoinSet<()>,
    ending: &Ending,
    components: Components,
) -> (ReloadHandle, Arc<Presence>) {
    let config = &launch.config;
    let providers = reconciler::providers(config, &components.source);
    let (recorder, gate) = (components.source.recorder.clone(), components.source.gate.clone());
    let start_wait = Duration::from_millis(config.sections.gateway.start_wait_ms);
    let router =
        Router::start(providers, start_wait, components.task_key, recorder.metrics().clone(), &ending.drain);
    let first = Snapshot::new(router.routes(), &components.service, first_access(&components.source));
    let (publisher, snapshots) = watch::channel(first);
    let (reloader, requests) = ReloadHandle::channel();
    let reconciler = Reconciler {
        load: upstreams::loader(launch, gate.clone()),
        started: config.settings.clone(),
        applied: config.settings.clone(),
        service: components.service.clone(),
        source: components.source.clone(),
        router: router.clone(),
        snapshots: publisher,
    };
    tasks.spawn(ending.drain.clone().run_until_cancelled_owned(reconciler.run(requests)).map(drop));
    let pipeline = Pipeline::start(PipelineOptions {
        router,
        snapshots: snapshots.clone(),
        recorder: recorder.clone(),
        server_info: options::server_info(),
        session_ids: components.forwarding.session_ids.clone(),
        config: components.service.clone(),
        drain: ending.state.clone(),
        stop: ending.drain.clone(),
        budget: SharedBudget::of_cluster(&gate),
        traces: components.traces,
        homes: Some(
            components.forwarding.homes(components.source.replica.clone(), components.source.links.clone()),
        ),
    });
    let has_others = !components.source.replica.others().is_empty();
    let presence = Presence::new(components.source.replica.clone(), pipeline.clone(), ending.state.clone());
    tasks.spawn_on(presence.clone().run(ending.close.clone()), &components.control);
    let rates = pipeline.rates();
    let edge = HttpService::new(pipeline, components.service.clone(), config.http_listen);
    components.forwarding.serve(edge.clone());
    let admin = Admin::routes(Admin {
        source: components.source,
        token: components.token,
        host_check: edge.host_check().clone().also_at(config.admin_listen),
        reload: reloader.clone(),
        rates: rates.clone(),
        snapshots,
    });
    if let Some(certificate) = ports.certificate.clone() {
        let renewing = certificate.follow(recorder.metrics().clone());
        tasks.spawn(ending.drain.clone().run_until_cancelled_owned(renewing).map(drop));
    }
    let tls = || ports.certificate.clone().map(TlsAcceptor::new);
    // Away from the threads of clients.
    let beside =
        operators::serve(ports.admin, tls(), config.node_dir.clone(), admin.clone(), ending.close.clone());
    tasks.spawn_on(beside, &components.control);
    let routes = (Some(edge.clone()), edge.routes().merge(admin));
    let http = HttpProtocol::new(routes, &components.service, ending, rates.clone(), tls());
    let lines = LineProtocol::new(edge, http.clone());
    let awaited = has_others.then(|| gate.clone());
    let options = ListenerOptions { gate, recorder, rates, refused_max: REFUSED_MAX, ending: ending.clone() };
    let clients = Clients::new(&components.service, options);
    tasks.spawn(accept(clients, (ports.http, http), ports.tcp.map(|port| (port, lines)), awaited));
    (reloader, presence)
}

/// Serves clients on their ports. A node that was a member before first waits for its share at `gate`: a load
/// balancer without health checks sends clients as soon as the port is open, and a refusal would end many of them.
async fn accept(
    clients: Arc<Clients>,
    (port, http): (TcpListener, Arc<HttpProtocol>),
    lines: Option<(TcpListener, Arc<LineProtocol>)>,
    gate: Option<Gate>,
) {
    let waiting = async {
        while gate.as_ref().is_some_and(|gate| gate.readiness() == ShareReadiness::NoShare) {
            tokio::time::sleep(SHARE_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(SHARE_TIME, waiting).await;
    let by_http = clients.accept(Listener::Tcp(port), http);
    let by_tcp = OptionFuture::from(lines.map(|(port, lines)| clients.accept(Listener::Tcp(port), lines)));
    clients.serve(async { _ = tokio::join!(by_http, by_tcp) }).await;
}

/// The keys and roles that the node has on its disk, so that it serves no client without them.
fn first_access(source: &NodeState) -> Access {
    let (none, view) = (Access::new(source.is_access_required), source.replica.view());
    none.next(&view.ledger, view.applied, source.replica.id()).unwrap_or(none)
}

/// Reads the configuration again at each SIGHUP.
async fn at_hangups(mut hints: Hints, reloader: ReloadHandle) {
    loop {
        hints.hangup().await;
        match reloader.reload(ReloadMode::Apply).await {
            Ok(changes) => tracing::info!("read the configuration again: {changes}"),
            Err(error) => tracing::error!(%error, "the new configuration is invalid; nothing was changed"),
        }
    }
}

/// The identity of the data directory and the secret of the cluster.
fn load_identity(launch: &Launch) -> Result<(NodeIdentity, ClusterSecret), NodeError> {
    let config = &launch.config;

    let identity = NodeIdentity::open(&config.node_dir)?;
    if identity.node_id != config.node_id {
        return Err(erlmcp_raft::RaftError::OtherIdentity {
            dir: config.node_dir.clone(),
            found: format!("node {}", identity.node_id),
            wanted: format!("node {}", config.node_id),
        }
        .into());
    }
    Ok((identity, ClusterSecret::open(&config.secret_file, false)?))
}

fn node_state(
    config: &Config,
    files: &FilesPlan,
    gate: Gate,
    replica: &Replica,
    readiness: Readiness,
    (upstreams, drift, cluster): (Arc<Upstreams>, ConfigDrift, ClusterMetrics),
) -> Arc<NodeState> {
    Arc::new(NodeState {
        capacity: options::capacity(config, files),
        replica: replica.handle(),
        links: Forwarding::pool(&replica.handle().client, &config.sections),
        recorder: Arc::new(Recorder::new(gate.metrics().clone())),
        cluster,
        history: Mutex::new(History::new(clock::monotonic_ms())),
        first_term: OnceLock::new(),
        readiness,
        is_access_required: config.is_access_required,
        cluster_name: config.sections.cluster.name.clone(),
        http_address: options::advertised_http(config),
        peer_address: config.peer_advertise.clone(),
        gate,
        started_unix_ms: clock::unix_ms(),
        started_ms: clock::monotonic_ms(),
        upstreams_wait_ms: config.sections.gateway.start_wait_ms,
        upstreams,
        differences: Box::new(move || drift.differences()),
    })
}

/// Runs consensus on its own threads, so that a storm of clients cannot delay it.
async fn spawn_on<T: Send + 'static>(
    control: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, NodeError> {
    let failed = |error| NodeError::System {
        what: "run on the control threads",
        source: std::io::Error::other(error),
    };
    control.spawn(work).await.map_err(failed)
}

async fn sample(source: Arc<NodeState>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => source.sample(),
            () = stop.cancelled() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;
    use crate::util::open_files::OpenFiles;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_member_serves_messages_before_the_task_of_its_share_has_run() {
        let (dir, sources) = (tempfile::tempdir().unwrap(), Sources::default());
        let config = Config { node_dir: dir.path().into(), ..Config::load(1, &sources).unwrap() };
        let launch = Launch { config, sources, open_files: OpenFiles::read(), join: None };
        let secret = ClusterSecret::open(&dir.path().join("secret"), true).unwrap();
        let (identity, _) = NodeIdentity::init(dir.path(), 1, true, &secret).unwrap();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = options::replica(&launch, identity, secret, port, Default::default());
        let replica = Replica::start(options).await.unwrap();
        replica.views().wait_for(|view| !view.ledger.members().is_empty()).await.unwrap();

        let never_run = Builder::new_current_thread().build().unwrap();
        let (gate, _share) = keep_share(&launch, &replica, 10, never_run.handle());
        never_run.shutdown_background();
        assert_eq!(SharedBudget::of_upstream(&gate, "without a budget").take(), Ok(()));
        replica.stop_at_once().await.unwrap();
    }
}
