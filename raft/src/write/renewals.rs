//! Coalescing: the renewals that reach the leader within some milliseconds become one entry of the log.
//!
//! So commits do not grow with the number of nodes. Each renewal gets its own response, as if it had been
//! alone; a node is once in each entry. Openings are never put together: the response to one names a log
//! index. The next entry waits for the last one: a slow disk gets fewer, not more.

use std::time::Duration;

use erlmcp_ledger::{Command, RENEWALS_MAX, Receipt, Renewal};
use tokio::sync::{mpsc, oneshot};

use super::attempt::{Attempt, Committed};
use crate::timing::COMMIT_TIME;
use crate::types::COMMAND_BYTES_MAX;

/// Time for which the first renewal of an entry waits for others.
const GATHER_TIME: Duration = Duration::from_millis(30);

/// Most waiting renewals: every member has one on its way and one that it gave up.
const QUEUE_MAX: usize = 2 * RENEWALS_MAX;

/// More than the bytes of a command around its renewals.
const FRAME_BYTES: usize = 64;

/// A renewal and the channel for its response.
pub(crate) type Waiting = (Renewal, oneshot::Sender<Attempt>);

/// The way to the task that gathers.
pub(crate) type RenewalQueue = mpsc::Sender<Waiting>;

/// The two ends of the queue.
pub(crate) fn queue() -> (RenewalQueue, mpsc::Receiver<Waiting>) {
    mpsc::channel(QUEUE_MAX)
}

/// Gathers renewals and writes them with `write`.
pub(crate) async fn run<W: Future<Output = Attempt>>(
    mut queue: mpsc::Receiver<Waiting>,
    write: impl Fn(Command, Duration) -> W,
) {
    while let Some(first) = queue.recv().await {
        tokio::time::sleep(GATHER_TIME).await;
        let mut waiting = vec![first];
        while let Ok(next) = queue.try_recv() {
            waiting.push(next);
        }
        while !waiting.is_empty() {
            let (renewals, waiters): (Vec<_>, Vec<_>) = take_batch(&mut waiting).into_iter().unzip();
            let attempt = write(Command::Renew { renewals }, COMMIT_TIME).await;
            respond(waiters, attempt);
        }
    }
}

/// Takes out the first renewal of each node, in order, as far as they fit into one entry of the log.
fn take_batch(waiting: &mut Vec<Waiting>) -> Vec<Waiting> {
    let mut batch: Vec<Waiting> = Vec::with_capacity(waiting.len().min(RENEWALS_MAX));
    let mut rest = Vec::new();
    let mut bytes = FRAME_BYTES;
    for one in waiting.drain(..) {
        let is_in = batch.iter().any(|(other, _)| other.node == one.0.node);
        let with_it = bytes + serde_json::to_vec(&one.0).map_or(0, |json| json.len() + 1);
        let is_full = batch.len() == RENEWALS_MAX || with_it > COMMAND_BYTES_MAX && !batch.is_empty();
        if is_in || is_full {
            rest.push(one);
        } else {
            bytes = with_it;
            batch.push(one);
        }
    }
    *waiting = rest;
    batch
}

fn respond(waiters: Vec<oneshot::Sender<Attempt>>, attempt: Attempt) {
    let responses = split(attempt, waiters.len());
    for (waiter, respond) in waiters.into_iter().zip(responses) {
        // A node that gave up this renewal has sent a later number.
        let _ = waiter.send(respond);
    }
}

/// The attempt of all as one of each.
fn split(attempt: Attempt, count: usize) -> Vec<Attempt> {
    match attempt {
        Ok(Committed { index, receipt: Receipt::Renewed(responses) }) => {
            let alone = |respond| Committed { index, receipt: Receipt::Renewed(vec![respond]) };
            responses.into_iter().map(|respond| Ok(alone(respond))).collect()
        }
        other => vec![other; count],
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use erlmcp_ledger::{Amount, BUDGETS_MAX, BudgetShare, Fraction, Reason, WHOLE};

    use super::*;

    fn waiting(node: u64, seq: u32) -> Waiting {
        let renewal = Renewal {
            node,
            lease_id: 1,
            seq,
            held: Amount::default(),
            guaranteed: None,
            in_use: Amount::default(),
            want: Amount::default(),
            budgets: BTreeMap::new(),
            ceiling: 1,
            lease_ms: None,
        };
        (renewal, oneshot::channel().0)
    }

    fn names(batch: &[Waiting]) -> Vec<(u64, u32)> {
        batch.iter().map(|(renewal, _)| (renewal.node, renewal.seq)).collect()
    }

    #[test]
    fn a_node_is_once_in_each_entry_and_its_renewals_stay_in_order() {
        let mut all = vec![waiting(1, 1), waiting(2, 1), waiting(1, 2), waiting(3, 1), waiting(1, 3)];
        assert_eq!(names(&take_batch(&mut all)), [(1, 1), (2, 1), (3, 1)]);
        assert_eq!(names(&take_batch(&mut all)), [(1, 2)]);
        assert_eq!(names(&take_batch(&mut all)), [(1, 3)]);
        assert!(all.is_empty());
    }

    #[test]
    fn renewals_with_many_budgets_are_spread_over_several_entries() {
        let part = BudgetShare {
            held: Fraction::of(WHOLE),
            guaranteed: Fraction::of(WHOLE),
            want: WHOLE,
            used: u32::MAX,
        };
        let name = |number: usize| format!("{number:0>128}").parse().unwrap();
        let mut all: Vec<Waiting> = (1..=4).map(|node| waiting(node, 1)).collect();
        for (renewal, _) in &mut all {
            renewal.budgets = (0..BUDGETS_MAX).map(|number| (name(number), part)).collect();
        }
        for node in 1..=4 {
            let batch = take_batch(&mut all);
            assert_eq!(names(&batch), [(node, 1)]);
            let command =
                Command::Renew { renewals: batch.into_iter().map(|(renewal, _)| renewal).collect() };
            assert!(command.to_json().unwrap().len() <= COMMAND_BYTES_MAX, "the largest one fits");
        }
    }

    #[test]
    fn each_gets_its_own_response() {
        let refusals = [5, 6].map(|seq| Err(Reason::StaleSeq { node: 1, seq }));
        let receipt = Receipt::Renewed(refusals.to_vec());
        let split = split(Ok(Committed { index: 9, receipt }), 2);
        let receipts = split.into_iter().map(|attempt| match attempt {
            Ok(Committed { index: 9, receipt: Receipt::Renewed(responses) }) => responses,
            _ => panic!("not committed"),
        });
        assert_eq!(receipts.collect::<Vec<_>>(), refusals.map(|refusal| vec![refusal]));
        assert_eq!(super::split(Err(crate::ProposeError::Stopped), 3).len(), 3);
    }
}
