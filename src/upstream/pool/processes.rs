//! The processes of an upstream with `processes` above 1, and the choice of one for each call.
//!
//! Each is supervised like the only one. A call goes to the one with the fewest running calls. What leaves state
//! behind goes to the first one: subscriptions and tasks. A call that continues after an input request returns to
//! the process that asked, because servers sign its state with a key of their process.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

use super::connections::Connections;
use crate::mcp::{Caller, Era, RawJson, Request, TASKS_EXTENSION, input_required};
use crate::upstream::client::McpClient;

/// Input requests whose process is remembered.
const ASKED_MAX: usize = 4_096;

/// All processes of one upstream.
pub(crate) struct Processes {
    /// Never empty.
    pub(crate) all: Vec<Arc<Connections>>,
    /// By process.
    running: Mutex<Vec<u32>>,
    /// Hashes of the newest values of `requestState`, each with its process.
    asked: Mutex<VecDeque<(u64, usize)>>,
    hasher: RandomState,
}

/// A call at one process, which counts until this is dropped.
pub(crate) struct Chosen<'a> {
    processes: &'a Processes,
    index: usize,
}

impl Processes {
    pub(crate) fn new(all: Vec<Arc<Connections>>) -> Processes {
        let running = Mutex::new(vec![0; all.len()]);
        Processes { all, running, asked: Mutex::default(), hasher: RandomState::new() }
    }

    /// The process for `request` and its connection; `None` if there is no choice. If no other is ready, it is the
    /// first one, which may have no connection yet.
    pub(crate) fn choose(
        &self,
        request: &Request,
        caller: &Caller,
    ) -> Option<(Chosen<'_>, Option<Arc<McpClient>>)> {
        if self.all.len() == 1 {
            return None;
        }
        let ready: Vec<_> = self.all.iter().map(|process| process.ready_now(caller.era())).collect();
        let fixed = if self.is_about_task(request, caller) { Some(0) } else { self.asker(request) };
        let mut running = self.running.lock();
        let least =
            || (0..ready.len()).filter(|index| ready[*index].is_some()).min_by_key(|index| running[*index]);
        let index = fixed.filter(|index| *index == 0 || ready[*index].is_some()).or_else(least).unwrap_or(0);
        running[index] += 1;
        Some((Chosen { processes: self, index }, ready[index].clone()))
    }

    /// Whether `request` names a task, or may create one.
    fn is_about_task(&self, request: &Request, caller: &Caller) -> bool {
        let has_tasks = || {
            let catalog = self.all[0].state.catalogs.newest(Era::Modern);
            catalog.capabilities.0.object("extensions").is_some_and(|all| all.get(TASKS_EXTENSION).is_some())
        };
        request.method.is_about_task()
            || request.params.get("task").is_some()
            || caller.capabilities.has_under("extensions", TASKS_EXTENSION) && has_tasks()
    }

    /// The process whose input request `request` responds to.
    fn asker(&self, request: &Request) -> Option<usize> {
        let hash = self.hasher.hash_one(request.params.text("requestState")?);
        self.asked.lock().iter().rfind(|(known, _)| *known == hash).map(|(_, index)| *index)
    }
}

impl Chosen<'_> {
    /// Notes the `result` of the call.
    pub(crate) fn responded(&self, result: &RawJson) {
        let members = input_required(result).unwrap_or_default();
        if let Some(state) = members.text("requestState") {
            let mut asked = self.processes.asked.lock();
            if asked.len() >= ASKED_MAX {
                asked.pop_front();
            }
            asked.push_back((self.processes.hasher.hash_one(state), self.index));
        }
    }
}

impl Drop for Chosen<'_> {
    fn drop(&mut self) {
        self.processes.running.lock()[self.index] -= 1;
    }
}
