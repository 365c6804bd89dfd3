//! Input requests that are open at a shared process.
//!
//! Such a process does not say which call asks, so it can ask only while a single client has calls there. A
//! call whose user has left would keep all others from asking. So after `gateway.shared_input_ms` its input
//! request gives way: before a call of a tool that has asked before, and when an input request is refused.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::request_table::RequestOwner;
use super::shared_input::SharedInput;
use crate::mcp::Request;
use crate::upstream::upstream_state::UpstreamState;

/// Tools and prompts that are remembered to ask.
const NAMES_MAX: usize = 1_024;
/// Longest wait for the end of a call whose input request was cancelled.
const ENDING: Duration = Duration::from_secs(1);

/// The open input requests of one process.
#[derive(Default)]
pub(super) struct InputTurns {
    has_open: AtomicBool,
    state: Mutex<Turns>,
}

#[derive(Default)]
struct Turns {
    open: Vec<Arc<Turn>>,
    asking: HashSet<Box<str>>,
    shared: Vec<(RequestOwner, Weak<SharedInput>)>,
}

/// A turn, which lasts until this is dropped.
pub(super) type HeldTurn = (Arc<Turn>, DropGuard);

/// One call that has asked. Its time runs from its first input request, so asking again gains nothing.
pub(super) struct Turn {
    owner: RequestOwner,
    since: Instant,
    /// Cancelled when its input requests must give way.
    pub(super) over: CancellationToken,
    ended: CancellationToken,
}

impl InputTurns {
    /// Whether a call that has asked may still be running.
    pub(super) fn has_open(&self) -> bool {
        self.has_open.load(Ordering::Relaxed)
    }

    /// `request` asks for the first time.
    pub(super) fn begin(&self, request: &Request, owner: RequestOwner) -> Arc<HeldTurn> {
        let (over, ended) = Default::default();
        let turn = Arc::new(Turn { owner, since: Instant::now(), over, ended });
        let mut state = self.state.lock();
        state.open.retain(|turn| !turn.ended.is_cancelled());
        state.open.push(turn.clone());
        if state.asking.len() < NAMES_MAX {
            state.asking.insert(request.span_name().into());
        }
        self.has_open.store(true, Ordering::Relaxed);
        Arc::new((turn.clone(), turn.ended.clone().drop_guard()))
    }

    /// Notes an open `input` request to `owner`, for its later calls.
    pub(super) fn share(&self, owner: RequestOwner, input: &Arc<SharedInput>) {
        let shared = &mut self.state.lock().shared;
        shared.retain(|(_, input)| input.strong_count() > 0);
        shared.push((owner, Arc::downgrade(input)));
    }

    /// The open input requests to `owner`.
    pub(super) fn inputs_of(&self, owner: &RequestOwner) -> Vec<Arc<SharedInput>> {
        let shared = &mut self.state.lock().shared;
        shared.retain(|(_, input)| input.strong_count() > 0);
        shared
            .iter()
            .filter(|(of, _)| of.is_one_with(owner))
            .filter_map(|(_, input)| input.upgrade())
            .collect()
    }

    /// Ends the overdue turns of others if `request` may ask, and waits a moment for the end of their calls.
    pub(super) async fn make_way(&self, request: &Request, owner: &RequestOwner, upstream: &UpstreamState) {
        let may_ask = self.state.lock().asking.contains(&*request.span_name());
        let overdue = self.end_overdue(upstream, |other| may_ask && !other.is_one_with(owner));
        let ended = async {
            for turn in overdue {
                turn.ended.cancelled().await;
            }
        };
        let _ = tokio::time::timeout(ENDING, ended).await;
    }

    /// Ends and returns the overdue turns of the owners that are `in_the_way`.
    pub(super) fn end_overdue(
        &self,
        upstream: &UpstreamState,
        in_the_way: impl Fn(&RequestOwner) -> bool,
    ) -> Vec<Arc<Turn>> {
        let (mut state, ms) = (self.state.lock(), upstream.options.gateway.shared_input_ms);
        state.open.retain(|turn| !turn.ended.is_cancelled());
        self.has_open.store(!state.open.is_empty(), Ordering::Relaxed);
        let is_overdue = |turn: &&Arc<Turn>| {
            !turn.over.is_cancelled()
                && turn.since.elapsed() >= Duration::from_millis(ms)
                && in_the_way(&turn.owner)
        };
        let overdue: Vec<_> = state.open.iter().filter(is_overdue).cloned().collect();
        overdue.iter().for_each(|turn| turn.over.cancel());
        overdue
    }
}
