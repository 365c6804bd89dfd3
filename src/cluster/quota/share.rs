//! Keeps this node's share: sends the agent's requests, writes down what the next process may serve, and
//! informs the agent about the ledger.
//!
//! Runs beside consensus on the control threads, so that a storm of clients delays no renewal.

use std::future::Future;
use std::time::Duration;

use erlmcp_ledger::{Command, Grant, Ledger, Limits, Reason, Receipt};
use erlmcp_quota::{Action, Event, LeaseHolder, Outlook, RESPONSE_MS_MAX, Request};
use erlmcp_raft::ReplicaHandle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::guarantee_file::GuaranteeFile;
use super::notices::{Notices, difference};
use crate::admission::Gate;
use crate::util::clock;

/// Backoff before a file that could not be written is written again.
const SAVE_BACKOFF: Duration = Duration::from_secs(1);

/// The longest time in which a node that stops gives its share back.
const GIVE_BACK_TIME: Duration = Duration::from_secs(2);

/// Events on their way to the agent: a response, or that the file is written.
const EVENTS_MAX: usize = 16;

/// The parts of a share that is kept.
pub struct ShareOptions {
    /// The gate that spends it.
    pub gate: Gate,
    /// The group.
    pub replica: ReplicaHandle,
    /// The process.
    pub holder: LeaseHolder,
    /// For what the next process may serve.
    pub file: GuaranteeFile,
    /// The configured limits, to log differences from the ledger.
    pub configured: Limits,
}

/// Handle on the task that keeps the share.
#[derive(Clone, Debug, Default)]
pub struct ShareKeeper {
    stop: CancellationToken,
    given_back: CancellationToken,
}

impl ShareKeeper {
    /// The task of this handle; it runs until the share is given back.
    pub fn run(&self, options: ShareOptions) -> impl Future<Output = ()> + Send + 'static {
        // Done before clients are served: until the gate has seen the ledger, it refuses every message.
        let (ledger, holder) = (options.replica.view().ledger.clone(), &options.holder);
        let known = is_listed(&ledger, holder).then(|| Event::View(Outlook::of(&ledger, holder)));
        let first = known.map(|known| options.gate.handle(known)).unwrap_or_default();
        let keeper = self.clone();
        async move {
            let _given_back = keeper.given_back.clone().drop_guard();
            keep(options, keeper, first).await;
        }
    }

    /// Stops admitting clients, and returns the share once every connection is closed.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Resolves when the share is returned, or after two seconds if the cluster could not be reached.
    pub async fn given_back(&self) {
        if tokio::time::timeout(GIVE_BACK_TIME, self.given_back.cancelled()).await.is_err() {
            tracing::warn!("could not return this node's share; other nodes can use it when the lease ends");
        }
    }
}

async fn keep(options: ShareOptions, keeper: ShareKeeper, first: Vec<Action>) {
    let mut view = options.replica.views();
    let (tell, mut told) = mpsc::channel(EVENTS_MAX);
    carry_out(&options, &tell, first);
    let listed = view.wait_for(|view| is_listed(&view.ledger, &options.holder));
    if keeper.stop.run_until_cancelled(listed).await.is_none() {
        return;
    }
    let mut is_stopping = false;
    let mut notices = Notices::default();
    let differs = difference(&options.configured, view.borrow().ledger.limits());
    if !differs.is_empty() {
        tracing::info!("{differs}; the cluster's value is used. To change it run `erlmcp-node quota set`");
    }
    loop {
        let outlook = Outlook::of(&view.borrow_and_update().ledger, &options.holder);
        // Carried out before anything is waited for.
        if !carry_out(&options, &tell, options.gate.handle(Event::View(outlook))) {
            return;
        }
        for notice in notices.look(options.gate.in_numbers(), clock::monotonic_ms()) {
            notice.say();
        }
        let actions = tokio::select! {
            () = options.gate.wait() => options.gate.poll(),
            Some(event) = told.recv() => options.gate.handle(event),
            changed = view.changed() => if changed.is_err() { return } else { Vec::new() },
            () = keeper.stop.cancelled(), if !is_stopping => {
                is_stopping = true;
                options.gate.handle(Event::Stop)
            }
        };
        if !carry_out(&options, &tell, actions) {
            return;
        }
    }
}

/// Whether the ledger lists this incarnation of the node. Until then it cannot open a share.
fn is_listed(ledger: &Ledger, holder: &LeaseHolder) -> bool {
    ledger.members().get(&holder.node).is_some_and(|it| it.incarnation == holder.incarnation)
}

/// Carries out the agent's decisions. Returns false once the share is returned.
fn carry_out(options: &ShareOptions, tell: &mpsc::Sender<Event>, actions: Vec<Action>) -> bool {
    for action in actions {
        match action {
            Action::Send(request) => {
                let (replica, tell) = (options.replica.clone(), tell.clone());
                tokio::spawn(async move {
                    let id = request.id();
                    let response = tokio::select! {
                        response = send(&replica, request) => response,
                        () = replica.leader_route_changed() => None,
                    };
                    let event = response.map_or(Event::Lost(id), |response| Event::Response(id, response));
                    let _ = tell.send(event).await;
                });
            }
            Action::Save(guaranteed) => {
                drop(tokio::spawn(save(options.file.clone(), guaranteed, tell.clone())))
            }
            Action::GivenBack => return false,
        }
    }
    true
}

/// Sends `request` once; `None` if it has no response.
async fn send(replica: &ReplicaHandle, request: Request) -> Option<Result<Grant, Reason>> {
    let id = request.id();
    let command = match request {
        Request::Open(opening) => Command::Open(opening),
        Request::Renew(renewal) => Command::Renew { renewals: vec![renewal] },
    };
    let written = match replica.propose_within(command, Duration::from_millis(RESPONSE_MS_MAX)).await {
        Ok(written) => written,
        Err(error) => {
            tracing::debug!(%error, ?id, "a request for a share has no response");
            return None;
        }
    };
    match written.receipt {
        Receipt::Granted(grant) => Some(Ok(grant)),
        Receipt::Renewed(responses) => responses.into_iter().next(),
        Receipt::Refused(reason) => Some(Err(reason)),
        Receipt::Done => None,
    }
}

/// Writes the file, repeatedly if the disk fails: until then the node gives back none of what it kept.
async fn save(file: GuaranteeFile, guaranteed: u32, tell: mpsc::Sender<Event>) {
    let mut has_failed = false;
    loop {
        let file = file.clone();
        let problem = match tokio::task::spawn_blocking(move || file.write(guaranteed)).await {
            Ok(Ok(())) => break,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        if !has_failed {
            tracing::error!(problem, "cannot save the state of this node's share, retrying");
        }
        has_failed = true;
        tokio::time::sleep(SAVE_BACKOFF).await;
        if tell.is_closed() {
            return;
        }
    }
    let _ = tell.send(Event::Saved).await;
}
