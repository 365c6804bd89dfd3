//! The gate: admits a connection or refuses it, in one step, out of this node's share of the limit.
//!
//! All transports use the same gate. It holds the agent of the quota protocol under one lock. Admission, the
//! end of a connection and the agent's events are one step each; none of them waits or does I/O. The time at
//! which a share ends is outside the lock, because connections check it while they are served. The caller
//! carries out the agent's decisions, see [`Gate::handle`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use erlmcp_quota::{Action, Agent, Event, Lease, LeaseHolder, Permit, Readiness, Settings};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::mcp::refusal::Refusal;
use crate::telemetry::metrics::{Metric, Registry};
use crate::util::clock;

/// Admits connections; a clone is the same gate.
#[derive(Clone)]
pub struct Gate(Arc<GateInner>);

struct GateInner {
    metrics: Arc<Registry>,
    state: Mutex<GateState>,
    /// The agent has work earlier than it reported last.
    wake: Notify,
    /// The cluster has budgets, or the node does not know yet whether it has.
    has_budgets: AtomicBool,
}

struct GateState {
    agent: Agent,
    ceiling: u32,
    /// Next time to poll the agent, as known to the waiting task.
    wake_ms: u64,
    /// The current turn, and its number.
    turn: Arc<Turn>,
    turn_number: u64,
    /// It had a share at some time. Before, only health checks and early clients connect.
    has_begun: bool,
}

/// A time for which connections are served. When it ends, each asks whether it may stay for the next.
#[derive(Debug, Default)]
pub struct Turn {
    /// End of service, in milliseconds of [`clock::monotonic_ms`].
    end_ms: AtomicU64,
    closing: CancellationToken,
}

impl Turn {
    /// Resolves when its connections have to ask whether they may stay.
    pub async fn ended(&self) {
        self.closing.cancelled().await;
    }

    /// Whether service has ended. Check it after every wait, before using the socket.
    #[must_use]
    pub fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.end_ms.load(Ordering::Relaxed)
    }
}

/// The slot of one admitted connection. Dropping it frees the slot, so close the socket first.
pub struct Slot {
    gate: Arc<GateInner>,
    index: Mutex<Admission>,
}

/// A permit, and the turn for which it is valid.
struct Admission {
    permit: Option<Permit>,
    turn: Arc<Turn>,
}

impl Slot {
    /// The time during which its connection is served.
    #[must_use]
    pub fn turn(&self) -> Arc<Turn> {
        self.index.lock().turn.clone()
    }

    /// Asks whether the connection may stay although its turn is over; the turn that it has now.
    #[must_use]
    pub fn stay(&self) -> Option<Arc<Turn>> {
        let mut index = self.index.lock();
        let Admission { permit, turn } = &mut *index;
        let permit = permit.as_mut()?;
        let (stays, ended) = self.gate.step(|state, now_ms| {
            let stays = state.agent.stay(now_ms, permit);
            let ended = state.follow();
            (stays.then(|| state.turn.clone()), ended)
        });
        if let Some(ended) = ended {
            ended.closing.cancel();
        }
        if let Some(next) = &stays {
            *turn = next.clone();
        }
        stays
    }

    /// Resolves when the connection is about to be closed, as there is no slot for it any more. Its calls
    /// are to be answered at once.
    pub async fn lost(&self) {
        loop {
            self.turn().closing.cancelled().await;
            if self.stay().is_none() {
                return;
            }
        }
    }

    /// Time at which the connection is to be closed, in milliseconds of [`clock::monotonic_ms`]; `None` while
    /// it may stay.
    #[must_use]
    pub fn ends_ms(&self) -> Option<u64> {
        let turn = self.turn();
        let is_lost = turn.closing.is_cancelled() && self.stay().is_none();
        is_lost.then(|| turn.end_ms.load(Ordering::Relaxed))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(permit) = self.index.get_mut().permit.take() {
            self.gate.step(|state, _| state.agent.release(permit));
        }
    }
}

impl GateInner {
    /// One step under the lock. Wakes the task that carries out the agent's decisions if one is due earlier
    /// than it knows.
    fn step<T>(&self, act: impl FnOnce(&mut GateState, u64) -> T) -> T {
        let now_ms = clock::monotonic_ms();
        let mut state = self.state.lock();
        let done = act(&mut state, now_ms);
        let wake_ms = state.agent.wake_ms();
        let is_sooner = wake_ms < state.wake_ms;
        if is_sooner {
            state.wake_ms = wake_ms;
        }
        drop(state);
        if is_sooner {
            self.wake.notify_one();
        }
        done
    }
}

impl GateState {
    /// Updates the turn to match the lease. Returns a turn that has ended: its connections have to ask.
    fn follow(&mut self) -> Option<Arc<Turn>> {
        let lease = self.agent.lease();
        let ended = (lease.turn() != self.turn_number).then(|| std::mem::take(&mut self.turn));
        if let Some(ended) = &ended {
            ended.end_ms.store(lease.parting_ms(), Ordering::Relaxed);
        }
        self.turn_number = lease.turn();
        self.has_begun |= lease.cap() > 0;
        self.turn.end_ms.store(lease.deadline_ms().unwrap_or(u64::MAX), Ordering::Relaxed);
        ended
    }
}

/// The gate in numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Use {
    /// Connections that may be open by the share.
    pub share: u32,
    /// Connections that are open.
    pub in_use: u32,
    /// The most that this node can ever serve.
    pub ceiling: u32,
    /// Connections of the share that may stay open without contact to the cluster.
    pub guaranteed: u32,
    /// Milliseconds until the lease of the share ends; `None` without a lease.
    pub ends_in_ms: Option<u64>,
    /// Another process has the share.
    pub is_replaced: bool,
    /// Connections refused since the start because the node or its share was full.
    pub refused: u64,
}

impl Gate {
    /// A gate without a share: it admits no clients until the agent has one. Refusals count in `metrics`.
    #[must_use]
    pub fn new(settings: Settings, metrics: Arc<Registry>) -> Gate {
        let mut state = GateState {
            agent: Agent::new(settings),
            ceiling: settings.ceiling,
            wake_ms: 0,
            turn: Arc::default(),
            turn_number: 0,
            has_begun: false,
        };
        state.follow();
        let has_budgets = AtomicBool::new(true);
        let (state, wake) = (Mutex::new(state), Notify::new());
        Gate(Arc::new(GateInner { metrics, state, wake, has_budgets }))
    }

    /// The gate of a server without a cluster: it always admits up to this number of connections.
    #[must_use]
    pub fn alone(connections: u32) -> Gate {
        let holder = LeaseHolder {
            node: 1,
            incarnation: Default::default(),
            instance: Default::default(),
            start: 1,
            nodes_expected: 1,
        };
        // Kept without any cluster.
        Gate::new(Settings { holder, guaranteed: connections, ceiling: connections }, Arc::default())
    }

    /// Admits a connection that has just been accepted.
    ///
    /// # Errors
    /// [`Refusal`] with the limit that was reached.
    pub fn admit(&self) -> Result<Slot, Refusal> {
        let admitted = self.0.step(|state, now_ms| {
            let admitted = state.agent.admit(now_ms);
            let is_own_limit = state.agent.lease().in_use() >= state.ceiling;
            let index = admitted.map(|permit| Admission { permit: Some(permit), turn: state.turn.clone() });
            index.map_err(|refusal| (refusal, is_own_limit))
        });
        match admitted {
            Ok(index) => Ok(Slot { gate: self.0.clone(), index: Mutex::new(index) }),
            Err((erlmcp_quota::Refusal::Draining, _)) => Err(Refusal::Draining),
            Err((erlmcp_quota::Refusal::NoShare, _)) => Err(Refusal::NoShare),
            Err((erlmcp_quota::Refusal::ShareUsedUp, true)) => Err(Refusal::ConnectionsFull),
            Err((erlmcp_quota::Refusal::ShareUsedUp, false)) => Err(Refusal::LimitReached),
        }
    }

    /// Counts a message against a budget of the cluster.
    ///
    /// # Errors
    /// Milliseconds until the next one is allowed.
    pub fn take(&self, budget: &str) -> Result<(), u64> {
        if !self.0.has_budgets.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.0.step(|state, now_ms| state.agent.take(now_ms, budget))
    }

    /// Counts a refused connection, but not while the node waits for its first share.
    pub fn count_refused(&self, refusal: Refusal) {
        if refusal != Refusal::NoShare || self.0.state.lock().has_begun {
            self.0.metrics.add_to(Metric::ConnectionsRefused, refusal.name(), 1);
        }
    }

    /// The current turn, of new connections.
    #[must_use]
    pub fn turn(&self) -> Arc<Turn> {
        self.0.state.lock().turn.clone()
    }

    /// Metrics of the node.
    #[must_use]
    pub fn metrics(&self) -> &Arc<Registry> {
        &self.0.metrics
    }

    /// Whether the slot of a connection that ends now could be reused: the share is valid and is not being
    /// reduced.
    #[must_use]
    pub fn replaces(&self) -> bool {
        let now_ms = clock::monotonic_ms();
        self.0.state.lock().agent.lease().replaces(now_ms)
    }

    /// Passes an event to the agent and returns its decisions for the caller to carry out. Connections
    /// whose turn has ended are woken here.
    #[must_use = "requests are to be sent"]
    pub fn handle(&self, event: Event) -> Vec<Action> {
        self.act(|agent, now_ms, actions| agent.handle(now_ms, event, actions))
    }

    /// Polls the agent when a time has come, see [`Gate::wait`].
    #[must_use = "requests are to be sent"]
    pub fn poll(&self) -> Vec<Action> {
        self.act(|agent, now_ms, actions| agent.poll(now_ms, actions))
    }

    fn act(&self, act: impl FnOnce(&mut Agent, u64, &mut Vec<Action>)) -> Vec<Action> {
        let mut actions = Vec::new();
        let ended = self.0.step(|state, now_ms| {
            act(&mut state.agent, now_ms, &mut actions);
            let has_budgets = state.agent.lease().budgets().is_in_use();
            self.0.has_budgets.store(has_budgets, Ordering::Relaxed);
            state.wake_ms = u64::MAX;
            state.follow()
        });
        if let Some(turn) = ended {
            turn.closing.cancel();
        }
        actions
    }

    /// Takes all connections away, as when another process has the share of this node.
    #[cfg(test)]
    pub fn lose_all(&self) {
        use erlmcp_ledger::{Amount, Grant};
        assert_eq!(self.poll().len(), 1, "an opening");
        let share = Amount::of_connections(0);
        let nothing = Grant {
            lease_id: 1,
            seq: 0,
            share,
            guaranteed: 0,
            budgets: Default::default(),
            target: None,
            lease_ms: None,
        };
        let id = erlmcp_quota::RequestId::Open { attempt: 1 };
        let _ = self.handle(Event::Response(id, Ok(nothing)));
    }

    /// Waits until [`Gate::poll`] has something to do.
    pub async fn wait(&self) {
        loop {
            let woken = self.0.wake.notified();
            let wake_ms = self.0.state.lock().wake_ms;
            let left_ms = wake_ms.saturating_sub(clock::monotonic_ms());
            if left_ms == 0 {
                return;
            }
            // Sleep does not count suspend: after one it is looked at again before long.
            let sleep = tokio::time::sleep(Duration::from_millis(left_ms).min(LOOK_TIME));
            tokio::select! {
                () = woken => {}
                () = sleep => {}
            }
        }
    }

    /// Whether clients should be sent here, judging by the share.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        let now_ms = clock::monotonic_ms();
        self.0.state.lock().agent.readiness(now_ms)
    }

    /// The gate in numbers.
    #[must_use]
    pub fn in_numbers(&self) -> Use {
        let now_ms = clock::monotonic_ms();
        let by_reason = self.0.metrics.by_label(Metric::ConnectionsRefused);
        let refused = [Refusal::LimitReached, Refusal::ConnectionsFull]
            .iter()
            .filter_map(|reason| by_reason.get(reason.name()))
            .sum();
        let state = self.0.state.lock();
        let lease: &Lease = state.agent.lease();
        Use {
            share: lease.cap(),
            in_use: lease.in_use(),
            ceiling: state.ceiling,
            guaranteed: lease.guaranteed(),
            ends_in_ms: lease.deadline_ms().map(|end_ms| end_ms.saturating_sub(now_ms)),
            is_replaced: state.agent.readiness(now_ms) == Readiness::Replaced,
            refused,
        }
    }
}

/// The longest sleep of [`Gate::wait`].
const LOOK_TIME: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_alone_admits_its_connections_and_takes_them_back() {
        let gate = Gate::alone(2);
        let (one, two) = (gate.admit().unwrap(), gate.admit().unwrap());
        assert!(!one.turn().is_over(clock::monotonic_ms()));
        assert_eq!(gate.admit().err(), Some(Refusal::ConnectionsFull));
        assert!(gate.replaces(), "one that ends is replaced");
        gate.count_refused(Refusal::ConnectionsFull);
        drop((one, two));
        let numbers = gate.in_numbers();
        assert_eq!((numbers.in_use, numbers.share, numbers.refused), (0, 2, 1));
        assert_eq!(gate.readiness(), Readiness::Ready);
    }

    #[test]
    fn a_gate_without_a_share_admits_no_clients() {
        let holder = LeaseHolder {
            node: 1,
            incarnation: Default::default(),
            instance: Default::default(),
            start: 1,
            nodes_expected: 1,
        };
        let gate = Gate::new(Settings { holder, guaranteed: 0, ceiling: 9 }, Arc::default());
        assert_eq!(gate.admit().err(), Some(Refusal::NoShare));
        assert_eq!(gate.readiness(), Readiness::NoShare);
    }

    #[tokio::test]
    async fn connections_close_when_there_is_no_slot_for_them_any_more() {
        let gate = Gate::alone(2);
        let slot = gate.admit().unwrap();
        let turn = slot.turn();
        gate.lose_all();
        slot.lost().await;
        let left_ms = slot.ends_ms().unwrap().saturating_sub(clock::monotonic_ms());
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
        assert!(turn.is_over(clock::monotonic_ms()) && slot.stay().is_none());
        assert_eq!(gate.admit().err(), Some(Refusal::NoShare));
    }
}
