//! Which node serves a session, and which one holds its copy: a pure function of the id and of the members.
//!
//! Each session orders the nodes: its home first, then the others by rendezvous hashing (Thaler and Ravishankar,
//! 1998). So when a node leaves, only its own sessions move, and they spread over all other nodes.

use std::cmp::Reverse;

use ring::digest::{SHA256, digest};

use super::id::home;

/// Nodes in service that are asked for the state of a session: its last owner and its copy are among them,
/// also after one more node has returned.
const ASKED_MAX: usize = 3;

/// Whether a node serves sessions. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// It does.
    InService,
    /// Only if no node is in service.
    Drained,
    /// It is silent or stops.
    Down,
}

/// One member of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its id.
    pub node: u64,
    /// The number of its process. A new one has no copies.
    pub run: u32,
    /// Whether it serves sessions.
    pub standing: Standing,
    /// Whether it responds to this node. A node that stops is down, but still has its running calls.
    pub is_reachable: bool,
}

/// The members, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// That node.
    pub node: u64,
    /// All members; none without a cluster.
    pub places: Vec<Place>,
}

impl Placement {
    /// The node that serves the session `id`. If all are down, each serves the requests that it gets.
    #[must_use]
    pub fn owner(&self, id: &str) -> u64 {
        match home(id).and_then(|home| self.place(home)) {
            Some(Place { node, standing: Standing::InService, .. }) => node,
            _ => self.candidates(id).first().map_or(self.node, |place| place.node),
        }
    }

    /// The owner of the session `id` and the node with its copy, each with the number of its process.
    #[must_use]
    pub fn holders(&self, id: &str) -> Vec<(u64, u32)> {
        self.candidates(id).iter().take(2).map(|place| (place.node, place.run)).collect()
    }

    /// The nodes that are not down, in the order in which they would serve the session `id`.
    #[must_use]
    pub fn candidates(&self, id: &str) -> Vec<Place> {
        let mut places = self.order(id);
        places.retain(|place| place.standing != Standing::Down);
        places.sort_by_key(|place| place.standing);
        places
    }

    /// The other nodes that may have state of the session `id`, and may respond.
    #[must_use]
    pub fn sources(&self, id: &str) -> Vec<Place> {
        let mut in_service = 0;
        let others = self.order(id).into_iter().filter(|it| it.node != self.node && !self.is_gone(it.node));
        let is_near = |place: &Place| {
            let before = in_service;
            in_service += usize::from(place.standing == Standing::InService);
            before < ASKED_MAX
        };
        others.take_while(is_near).collect()
    }

    /// One of the other nodes that can serve what this one cannot; `turn` chooses among the best.
    #[must_use]
    pub fn successor(&self, turn: u64) -> Option<u64> {
        let others = self.places.iter().filter(|it| it.node != self.node && it.standing != Standing::Down);
        others.min_by_key(|it| (it.standing, weight(turn, it.node))).map(|place| place.node)
    }

    /// The standing of `node`; down unless it is a member.
    #[must_use]
    pub fn standing(&self, node: u64) -> Standing {
        self.place(node).map_or(Standing::Down, |place| place.standing)
    }

    /// Whether `node` is down and does not respond.
    #[must_use]
    pub fn is_gone(&self, node: u64) -> bool {
        self.place(node).is_none_or(|place| place.standing == Standing::Down && !place.is_reachable)
    }

    fn place(&self, node: u64) -> Option<Place> {
        self.places.iter().find(|place| place.node == node).copied()
    }

    fn order(&self, id: &str) -> Vec<Place> {
        let (home, mut places) = (home(id), self.places.clone());
        let hash =
            digest(&SHA256, id.as_bytes()).as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes);
        places.sort_by_key(|place| Reverse((Some(place.node) == home, weight(hash, place.node))));
        places
    }
}

/// The output function of SplitMix64. All releases must agree on it.
fn weight(hash: u64, node: u64) -> u64 {
    let mut mixed = hash.wrapping_add(node.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests {
    use super::Standing::{Down, Drained, InService};
    use super::*;

    fn seen_by(node: u64, standings: &[Standing]) -> Placement {
        let place = |(node, standing): (u64, &Standing)| Place {
            node,
            run: 1,
            standing: *standing,
            is_reachable: false,
        };
        Placement { node, places: (1..).zip(standings).map(place).collect() }
    }

    fn ids() -> impl Iterator<Item = String> {
        (0..900).map(|number| format!("1.{number}"))
    }

    #[test]
    fn the_node_with_the_copy_takes_over_and_the_sessions_of_a_home_spread_evenly() {
        let all = seen_by(1, &[InService; 4]);
        for standing in [Down, Drained] {
            let mut counts = [0; 5];
            for id in ids() {
                let holders = all.holders(&id);
                assert_eq!((all.owner(&id), holders[0].0), (1, 1));
                for node in 1..=4 {
                    assert_eq!(
                        seen_by(node, &[standing, InService, InService, InService]).owner(&id),
                        holders[1].0
                    );
                }
                counts[usize::try_from(holders[1].0).unwrap()] += 1;
            }
            assert!(counts[2..].iter().all(|count| (250..350).contains(count)), "{counts:?}");
        }
    }

    #[test]
    fn a_drained_node_serves_only_if_no_other_can_and_the_last_node_serves_all() {
        assert!(ids().all(|id| seen_by(1, &[Down, Drained, InService]).owner(&id) == 3));
        assert!(ids().all(|id| seen_by(1, &[Down, Drained, Down]).owner(&id) == 2));
        assert!(ids().all(|id| seen_by(3, &[Down, Down, Down]).owner(&id) == 3));
        assert_eq!(seen_by(1, &[InService, Down]).successor(0), None);
    }

    #[test]
    fn a_returning_home_of_a_large_cluster_asks_few_nodes_and_among_them_the_last_holders() {
        let mut standings = [InService; 64];
        let back = seen_by(1, &standings);
        standings[0] = Down;
        for id in ids() {
            let asked: Vec<_> = back.sources(&id).iter().map(|place| (place.node, place.run)).collect();
            assert_eq!((asked.len(), &asked[..2]), (ASKED_MAX, &seen_by(2, &standings).holders(&id)[..]));
        }
    }
}
