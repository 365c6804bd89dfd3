//! Links to the other nodes: which of them this node reaches, and which reach it.
//!
//! A link may work in one direction only, as behind a firewall that drops connections to one port. The nodes
//! send each other their metrics all the time, so no further requests are needed to notice it.

use std::collections::BTreeMap;

use erlmcp_ledger::NodeId;
use parking_lot::Mutex;

/// Time after which a link that works in one direction is reported, in milliseconds: a node that starts or
/// stops looks like that for a moment.
const REPORT_MS: u64 = 3_000;

/// The links, by node. Times are in milliseconds of this node's clock.
#[derive(Debug, Default)]
pub struct Links(Mutex<BTreeMap<NodeId, Link>>);

#[derive(Debug, Clone, Copy, Default)]
struct Link {
    /// The last response to a request of this node.
    responded_ms: u64,
    /// Begin of the first request since then that got no response; `None` while there are responses.
    silent_since_ms: Option<u64>,
    /// The last request from there.
    requested_ms: Option<u64>,
    /// The last response to a message of Raft. Without a leader, only voting nodes get such messages.
    raft_responded_ms: Option<u64>,
}

impl Links {
    fn update(&self, node: NodeId, change: impl FnOnce(&mut Link)) {
        change(self.0.lock().entry(node).or_default());
    }

    /// `node` answered.
    pub(crate) fn note_response(&self, node: NodeId, now_ms: u64) {
        self.update(node, |link| (link.responded_ms, link.silent_since_ms) = (now_ms, None));
    }

    /// `node` did not respond to a request that began at `begin_ms`. A request that takes long says nothing
    /// while others are answered.
    pub(crate) fn note_silence(&self, node: NodeId, begin_ms: u64) {
        self.update(node, |link| {
            if link.responded_ms <= begin_ms {
                link.silent_since_ms.get_or_insert(begin_ms);
            }
        });
    }

    /// `node` responded to a message of Raft.
    pub(crate) fn note_raft_response(&self, node: NodeId, now_ms: u64) {
        self.update(node, |link| link.raft_responded_ms = Some(now_ms));
    }

    /// Time of the last response of `node` to a message of Raft.
    pub fn raft_responded_ms(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node)?.raft_responded_ms
    }

    /// `node` sent a request.
    pub(crate) fn note_request(&self, node: NodeId, now_ms: u64) {
        self.update(node, |link| link.requested_ms = Some(now_ms));
    }

    /// Whether `node` responds to requests of this node, as far as it is known.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_none_or(|link| link.silent_since_ms.is_none())
    }

    /// Time of the last response of `node`; 0 is never.
    pub fn responded_ms(&self, node: NodeId) -> u64 {
        self.0.lock().get(&node).map_or(0, |link| link.responded_ms)
    }

    /// Time of the last request from any other node.
    pub fn requested_ms(&self) -> Option<u64> {
        self.0.lock().values().filter_map(|link| link.requested_ms).max()
    }

    /// Nodes that reach this one, but have not answered it for a while.
    pub fn one_way(&self, now_ms: u64) -> Vec<NodeId> {
        let is_one_way = |link: &Link| {
            link.silent_since_ms.is_some_and(|since_ms| now_ms > since_ms + REPORT_MS)
                && link.requested_ms.is_some_and(|requested_ms| now_ms < requested_ms + REPORT_MS)
        };
        self.0.lock().iter().filter(|(_, link)| is_one_way(link)).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_out_of_reach_from_its_first_silence_to_its_next_response() {
        let links = Links::default();
        assert!(links.reaches(2), "nothing is known yet");
        links.note_response(2, 1_000);
        links.note_silence(2, 500);
        assert!(links.reaches(2), "it responded to another request meanwhile");
        links.note_silence(2, 1_000);
        assert!(!links.reaches(2) && links.reaches(3));
        links.note_response(2, 3_000);
        assert!(links.reaches(2));
    }

    #[test]
    fn a_link_is_one_way_if_requests_arrive_and_none_is_answered_for_three_seconds() {
        let links = Links::default();
        links.note_silence(2, 1_000);
        assert!(links.one_way(9_000).is_empty(), "the node is gone");
        links.note_request(2, 4_000);
        assert_eq!((links.one_way(4_000), links.one_way(4_001)), (vec![], vec![2]));
        assert_eq!((links.one_way(7_000), links.requested_ms()), (vec![], Some(4_000)));
    }
}
