//! A replica: one node's part in the group, from start to stop.
//!
//! `start` opens the store, refuses unsafe starts, serves the peer port, and forms, joins or continues the
//! cluster. `stop` hands over and closes. All other work is in the parts that it assembles.

use std::net::{SocketAddr, TcpListener};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use erlmcp_ledger::{Budget, Limits, MemberClaim, NodeId};
use erlmcp_peer::{ClusterSecret, NodeTag, PeerAuth, PeerClient, PeerClock, PeerRoutes, PeerServer};
use erlmcp_storage::{Options, StorageError, Store, StoreHealth};
use openraft::async_runtime::WatchReceiver as _;
use openraft::base::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::error::{AdminError, RaftError};
use crate::identity::{IdentityKeeper, NodeIdentity};
use crate::membership::{elect, join, reconciler, transfer_leader};
use crate::network::address_book::AddressBook;
use crate::network::quorum::QuorumContact;
use crate::network::raft_client::{Acknowledged, Network};
use crate::replica_inner::{Fatal, ReplicaHandle, ReplicaInner};
use crate::store::disk_full::DiskSpace;
use crate::store::log_store::LogStore;
use crate::store::state_machine::{Raft, StateMachine};
use crate::timing::Timing;
use crate::types::MemberNode;
use crate::view::View;
use crate::write::renewals;
use crate::write::renewals::Waiting;
use crate::{lease_expiry, routes};

/// Time for the core to stop.
const CORE_TIME: Duration = Duration::from_secs(10);

/// Time to wait for the group of one to be written.
const FORM_TIME: Duration = Duration::from_secs(2);

/// Time to wait for the reason why the state machine ended; after a panic there is none.
const REASON_TIME: Duration = Duration::from_millis(300);

/// Options with which a replica starts.
#[derive(Debug)]
pub struct ReplicaOptions {
    /// The node's data directory, made by [`NodeIdentity::init`].
    pub dir: PathBuf,
    /// Owner of the directory.
    pub identity: NodeIdentity,
    /// Secret that makes this process a peer.
    pub secret: ClusterSecret,
    /// The peer port, bound.
    pub peer_listener: TcpListener,
    /// Address at which other nodes reach the peer port.
    pub advertise_peer: String,
    /// Address at which clients and operators reach this node.
    pub advertise_http: String,
    /// A name for people.
    pub name: String,
    /// The nodes of the configuration.
    pub known_peers: Vec<(NodeId, String)>,
    /// Further addresses to ask when joining.
    pub join: Vec<String>,
    /// Times and thresholds.
    pub timing: Timing,
    /// Number of nodes in the configuration; for the status only.
    pub nodes_expected: u64,
    /// The limits a founder begins with.
    pub limits: Limits,
    /// The budget a founder begins with.
    pub budget: Budget,
    /// Options for opening the store.
    pub store: Options,
    /// Further routes of the peer port, such as forwarded requests.
    pub routes: PeerRoutes,
}

/// One node's part in the group.
pub struct Replica {
    core: Arc<ReplicaInner>,
    server: PeerServer,
    tasks: JoinSet<()>,
    store_closing: CancellationToken,
}

impl Replica {
    /// Starts the replica. Returns when it runs; founding and joining go on by themselves, see
    /// [`ReplicaInner::status`].
    ///
    /// # Errors
    /// [`RaftError`] when it would be unsafe or impossible to run.
    // Boxed, so that openraft is compiled once, here. An `async fn` is compiled in each crate that awaits it.
    #[inline(never)]
    pub fn start(options: ReplicaOptions) -> BoxFuture<'static, Result<Self, RaftError>> {
        Box::pin(Self::open(options))
    }

    async fn open(mut options: ReplicaOptions) -> Result<Self, RaftError> {
        let identity = options.identity.clone();
        if identity.removed {
            return Err(RaftError::Removed { node: identity.node_id });
        }
        if identity.cluster_id != options.secret.cluster_id() {
            return Err(RaftError::OtherIdentity {
                dir: options.dir,
                found: format!("cluster {}", identity.cluster_id),
                wanted: format!("cluster {}", options.secret.cluster_id()),
            });
        }
        let store = open_store(&mut options)?;
        // The store is locked by now, so no other process runs in this directory.
        if let Err(error) = options.identity.count_start(&options.dir) {
            tracing::warn!(%error, "cannot record this start; waiting for the previous lease to end");
        }
        let keeper = IdentityKeeper::new(&options.dir, options.identity.clone());
        let store_closing = CancellationToken::new();
        let space = DiskSpace::new(store_closing.clone());
        let log = LogStore::open(store.clone(), keeper.clone(), space.clone())?;
        let (machine, view) = StateMachine::open(store.clone(), space)?;
        if log.is_empty() && keeper.has_voted() || has_hole(&store, &log, &machine)? {
            return Err(RaftError::StoreLost { dir: options.dir, node: options.identity.node_id });
        }
        Self::run(options, store, keeper, store_closing, log, (machine, view)).await
    }

    async fn run(
        options: ReplicaOptions,
        store: Store,
        identity: IdentityKeeper,
        store_closing: CancellationToken,
        log: LogStore,
        (machine, view): (StateMachine, watch::Receiver<Arc<View>>),
    ) -> Result<Self, RaftError> {
        let me = NodeTag::from(&options.identity);
        let claim = claim(&options, me);
        let clock = PeerClock::start();
        let auth = PeerAuth::new(options.secret, me, clock);
        let client = PeerClient::new(auth.clone());
        let book = AddressBook::new(view.clone(), options.known_peers);
        let config = Arc::new(options.timing.config(&options.identity.cluster_id)?);
        let majority = Arc::new(QuorumContact::new(clock));
        let network = Network {
            client: client.clone(),
            book: book.clone(),
            append_time: options.timing.append(),
            acknowledged: Acknowledged::default(),
            majority: Arc::clone(&majority),
        };
        let began_empty = log.is_empty();
        let raft = Raft::new(me.id, config, network, log, machine).await.map_err(stopped)?;
        let (renewals, queue) = renewals::queue();
        let core = Arc::new(ReplicaInner {
            me,
            started_as: options.identity,
            began_empty,
            claim,
            first_limits: options.limits,
            first_budget: options.budget,
            nodes_expected: options.nodes_expected,
            awaits_nodes: AtomicBool::new(began_empty),
            join: options.join,
            timing: options.timing,
            clock,
            raft,
            store,
            identity,
            view,
            client,
            book,
            fatal: SetOnce::new(),
            changes: watch::Sender::default(),
            join_problem: Mutex::default(),
            join_warned: AtomicBool::new(false),
            leader_heard_ms: AtomicU64::new(0),
            majority,
            since: Mutex::default(),
            renewals,
            notes: Mutex::default(),
        });
        follow_store(&core);
        let routes = routes::add(options.routes, &core);
        let server = PeerServer::start(options.peer_listener, auth, routes).map_err(RaftError::Listener)?;
        if core.started_as.founder && began_empty && !join::is_founded_elsewhere(&core).await {
            form(&core).await?;
        }
        Ok(Self { tasks: start_tasks(&core, queue), core, server, store_closing })
    }

    /// A handle for parts of the node that use the replica but do not own it. The replica itself can be used
    /// like one.
    #[must_use]
    pub fn handle(&self) -> ReplicaHandle {
        self.core.clone()
    }

    /// Address on which the peer port listens.
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Hands over if this node leads, then stops in good order and closes the store.
    ///
    /// # Errors
    /// [`RaftError::Store`] if written data could not be made durable.
    pub async fn stop(self) -> Result<(), RaftError> {
        if self.core.is_leader() {
            let handing = async {
                tokio::select! {
                    handed = self.core.transfer_here(None) => handed,
                    () = self.core.until_no_quorum() => Err(AdminError::NoSuccessor),
                }
            };
            match tokio::time::timeout(self.core.timing.transfer_leadership, handing).await {
                // Another node may send a command here before it knows the new leader. A response refuses it
                // for certain; after a connection that just closed, the sender could not tell whether the
                // command was written.
                Ok(Ok(_)) => tokio::time::sleep(self.core.timing.heartbeat).await,
                Ok(Err(error)) => tracing::debug!(%error, "stopping without handing over"),
                Err(_) => {}
            }
        }
        self.stop_at_once().await
    }

    /// Stops without handing over, as when time is short: the others notice as they would notice a crash.
    ///
    /// # Errors
    /// As [`Replica::stop`].
    pub async fn stop_at_once(mut self) -> Result<(), RaftError> {
        // First, so that none of them takes the end of the store or of Raft for a failure.
        self.tasks.shutdown().await;
        self.store_closing.cancel();
        if tokio::time::timeout(CORE_TIME, self.core.raft.shutdown()).await.is_err() {
            tracing::warn!("Raft did not stop in time");
        }
        let store = self.core.store.clone();
        self.server.stop().await;
        match tokio::task::spawn_blocking(move || store.close()).await {
            Ok(closed) => Ok(closed?),
            Err(error) => Err(RaftError::Core(format!("closing the store: {error}"))),
        }
    }
}

/// The description with which the node joins.
fn claim(options: &ReplicaOptions, me: NodeTag) -> MemberClaim {
    MemberClaim {
        reads: erlmcp_ledger::VERSION,
        peer_address: options.advertise_peer.clone(),
        http_address: options.advertise_http.clone(),
        incarnation: me.incarnation,
        name: options.name.clone(),
    }
}

/// A failed store ends the replica; on a full disk it logs a warning and waits.
fn follow_store(core: &Arc<ReplicaInner>) {
    let failing = Arc::downgrade(core);
    core.store.on_failure(Box::new(move |health| match health {
        StoreHealth::Failed { reason } => {
            if let Some(core) = failing.upgrade() {
                core.fail(Fatal::Store(reason.to_string()));
            }
        }
        StoreHealth::DiskFull { free_bytes, needed_bytes } => tracing::warn!(
            free_bytes,
            needed_bytes,
            "disk full: this node accepts no writes until space is free"
        ),
        StoreHealth::Healthy => {}
    }));
}

fn start_tasks(core: &Arc<ReplicaInner>, queue: mpsc::Receiver<Waiting>) -> JoinSet<()> {
    let writer = Arc::clone(core);
    let mut tasks = JoinSet::new();
    tasks.spawn(elect::run(Arc::clone(core)));
    tasks.spawn(reconciler::run(Arc::clone(core)));
    tasks.spawn(join::run(Arc::clone(core)));
    tasks.spawn(join::look_for_the_first_group(Arc::clone(core)));
    tasks.spawn(async move { renewals::run(queue, |command, time| writer.write_here(command, time)).await });
    tasks.spawn(lease_expiry::run(Arc::clone(core)));
    tasks.spawn(transfer_leader::run(Arc::clone(core)));
    tasks.spawn(watch_changes(Arc::clone(core)));
    tasks
}

impl Deref for Replica {
    type Target = ReplicaHandle;

    fn deref(&self) -> &ReplicaHandle {
        &self.core
    }
}

fn open_store(options: &mut ReplicaOptions) -> Result<Store, RaftError> {
    let dir = NodeIdentity::store_dir(&options.dir);
    if !Store::exists(&dir) {
        if options.identity.voted {
            return Err(RaftError::StoreLost { dir: options.dir.clone(), node: options.identity.node_id });
        }
        return Ok(Store::create(&dir, options.store.clone())?);
    }
    match Store::open(&dir, options.store.clone()) {
        Err(damage @ StorageError::Corrupt { .. }) => {
            // Keep the damaged data for people to look at, and join like a node without data.
            options.identity = options.identity.renew(&options.dir)?;
            let kept = erlmcp_storage::quarantine(&dir, PeerClock::start().unix_ms())?;
            tracing::error!(%damage, kept = %kept.display(), "the data of this node is damaged: it was \
                moved aside, and the node joins the cluster again");
            Ok(Store::create(&dir, options.store.clone())?)
        }
        other => Ok(other?),
    }
}

/// Whether entries that are not in the state are nowhere else on this node either.
fn has_hole(store: &Store, log: &LogStore, machine: &StateMachine) -> Result<bool, StorageError> {
    Ok(log.purged() > machine.applied() && store.latest_snapshot()?.is_none())
}

/// Forms the group of one; the ledger is founded by the reconciler once this node leads.
async fn form(core: &ReplicaInner) -> Result<(), RaftError> {
    let me = MemberNode { peer_address: core.claim.peer_address.clone(), incarnation: core.me.incarnation };
    let members = std::collections::BTreeMap::from([(core.id(), me)]);
    // It goes on by itself when a full disk has space again. Until then the node says what is wrong.
    let formed = tokio::time::timeout(FORM_TIME, core.raft.initialize(members)).await;
    formed.unwrap_or(Ok(())).map_err(stopped)
}

fn stopped(error: impl std::fmt::Display) -> RaftError {
    RaftError::Core(error.to_string())
}

/// Announces changes, and notices when the core ends by itself.
async fn watch_changes(core: Arc<ReplicaInner>) {
    let (mut metrics, mut view) = (core.raft.metrics(), core.views());
    loop {
        let now = core.metrics();
        if let Err(error) = &now.running_state {
            core.fail(Fatal::Core(error.to_string()));
        }
        core.note_majority(&now);
        core.changes.send_replace(());
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() {
                return core.fail(Fatal::Core("it ended".to_owned()));
            },
            changed = view.changed() => if changed.is_err() {
                return core.fail(why_nothing_is_applied(&core).await);
            },
        }
    }
}

/// The state machine has ended, but the core may continue and even lead: it notices an error a little later
/// and a panic never.
async fn why_nothing_is_applied(core: &ReplicaInner) -> Fatal {
    core.wait(REASON_TIME, |metrics| metrics.running_state.is_err()).await;
    match core.metrics().running_state {
        Err(error) => Fatal::Core(error.to_string()),
        Ok(()) => Fatal::Core("the state machine ended".to_owned()),
    }
}
