//! Liveness: from every state, once nothing more is lost, the whole limit is granted again.
//!
//! One fair schedule: nothing old arrives any more, every process does what it can in turn, timers end, and
//! the operator removes nodes that do not run, and lets them join anew.

use std::collections::BTreeMap;

use erlmcp_ledger::{Command, NodeId, Share};
use erlmcp_quota::{Phase, Request, recall};

use crate::forms::Form;
use crate::state::{CEILING, LEASE_MS, Message, State, claim};

/// Rounds after which the limit must be granted.
const ROUNDS: usize = 8;

/// Why the limit is not granted from `state` on.
pub fn stuck(state: &State, form: &Form) -> Option<String> {
    let mut state = state.clone();
    match state.heal(form) {
        Err(invariant) => Some(invariant),
        Ok(()) if state.is_whole(form) => None,
        Ok(()) => {
            let shares = state.ledger.shares();
            let processes: Vec<_> = state.processes.iter().map(|it| &it.lease).collect();
            Some(format!("I7: stuck with {shares:?} and {processes:?}"))
        }
    }
}

impl State {
    fn is_whole(&self, form: &Form) -> bool {
        self.ledger.granted() == u64::from(form.limit) && self.all_live(form)
    }

    fn all_live(&self, form: &Form) -> bool {
        let least = form.limit / u32::try_from(form.nodes).unwrap();
        let is_live = |node: NodeId| {
            let mut processes = self.processes.iter().filter(|process| process.holder.node == node);
            processes.any(|process| {
                self.is_member(process)
                    && process.lease.phase() == Phase::Live
                    && process.lease.cap() >= least
            })
        };
        (1..=form.nodes).all(is_live)
    }

    fn heal(&mut self, form: &Form) -> Result<(), String> {
        self.net.clear();
        for process in &mut self.processes {
            process.responses.clear();
        }
        self.write(&Command::SetLease { lease_ms: Some(LEASE_MS), drift_ppm: 0, margin_ms: 0 })?;
        self.write(&Command::SetLimit { budget_name: None, connections: Some(form.limit) })?;
        for node in 1..=form.nodes {
            self.write(&Command::SetDraining { node, draining: false })?;
        }
        let mut was_whole = false;
        for _ in 0..ROUNDS {
            // Once it stays granted, further rounds change nothing.
            let is_whole = self.is_whole(form);
            if is_whole && was_whole {
                return Ok(());
            }
            was_whole = is_whole;
            self.replace_lost(form)?;
            let before = self.ledger.shares().clone();
            for at in 0..self.processes.len() {
                self.turn(at, form)?;
            }
            self.expire_unrenewed(&before)?;
            if let Some(command) = recall(&self.ledger) {
                self.write(&command)?;
            }
        }
        Ok(())
    }

    /// A turn of one process: it closes what has ended, opens, saves and renews, and is answered at once.
    fn turn(&mut self, at: usize, form: &Form) -> Result<(), String> {
        self.view(at);
        let process = &mut self.processes[at];
        process.lease.advance(process.now_ms);
        if process.lease.leaving() > 0 || process.lease.target().is_some() {
            // Connections end.
            for permit in std::mem::take(&mut process.permits) {
                process.lease.release(permit);
            }
        }
        process.save();
        for _ in 0..2 {
            self.pass(at);
            let process = &mut self.processes[at];
            let now_ms = process.now_ms;
            let request = match process.lease.phase() {
                Phase::Closed => process.lease.open(now_ms, CEILING, true).map(Request::Open),
                Phase::Live => {
                    let keep = process.lease.cap();
                    let want = if process.lease.target().is_some() { keep } else { form.limit };
                    process.lease.renew(now_ms, keep, want, CEILING, true).map(Request::Renew)
                }
                Phase::Ended => None,
            };
            let Some(request) = request else { return Ok(()) };
            let response = self.commit_request(now_ms, &request)?;
            let process = &mut self.processes[at];
            process.lease.on_response(process.now_ms, request.id(), &response);
        }
        Ok(())
    }

    /// The timers of shares end that nobody has renewed since `before`.
    fn expire_unrenewed(&mut self, before: &BTreeMap<NodeId, Share>) -> Result<(), String> {
        for (node, share) in before {
            let now = self.ledger.shares().get(node);
            if now.is_some_and(|now| now.renewed_at == share.renewed_at) {
                self.propose(*node, None);
            }
        }
        for message in std::mem::take(&mut self.net) {
            if let Message::Proposal(command) = message {
                self.write(&command)?;
            }
        }
        Ok(())
    }

    /// A node without process joins anew.
    fn replace_lost(&mut self, form: &Form) -> Result<(), String> {
        for node in 1..=form.nodes {
            let member = self.ledger.members().get(&node).map(|member| member.incarnation);
            let is_here = self
                .processes
                .iter()
                .any(|process| process.holder.node == node && Some(process.holder.incarnation) == member);
            if is_here {
                continue;
            }
            self.processes.retain(|process| process.holder.node != node);
            if let Some(incarnation) = member {
                let incarnation = Some(incarnation);
                self.write(&Command::RemoveMember { node, incarnation, dead: true, now: true })?;
            }
            self.incarnations += 1;
            let claim = claim(node, self.incarnations);
            self.start(node, claim.incarnation, 0);
            self.write(&Command::PutMember { node, claim, returning: false })?;
        }
        Ok(())
    }
}
