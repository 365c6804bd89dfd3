//! The size of a grant: division by demand, in whole numbers.
//!
//! Nothing here can break the limit, because a grant only uses free connections. The policy decides which
//! node is served first. A node below its fair share of the limit never waits for a node above it, and no
//! node takes everything that is left while much is free.

use crate::budgets::WHOLE;
use crate::id::NodeId;
use crate::ledger::Ledger;
use crate::share::Share;

/// The most connections that one renewal is given beyond the fair share.
pub const CHUNK_MAX: u32 = 5_000;

/// Up to this number of free connections, one renewal may take all of them; above it, half.
pub const LITTLE_FREE: u32 = 250;

impl Ledger {
    /// Nodes that the limit is divided by: the members, or the nodes that the configuration of a node
    /// expects if that is more.
    fn nodes(&self, share: &Share) -> u32 {
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        members.max(share.nodes_expected).max(1)
    }

    /// A node's share if all had the same.
    #[must_use]
    pub fn fair_share(&self, share: &Share) -> u32 {
        self.limits.connections / self.nodes(share)
    }

    /// Connections that a node keeps without contact to the cluster, if it holds as many: the set share of
    /// [`Ledger::fair_share`]. None while it is drained.
    #[must_use]
    pub fn guaranteed(&self, node: NodeId, share: &Share) -> u32 {
        self.guaranteed_of(self.limits.connections, node, share).min(share.ceiling)
    }

    /// Share of each budget that a node keeps in that case. Never more than an even share: a dead node must
    /// not hold a whole budget.
    pub(crate) fn guaranteed_fraction(&self, node: NodeId, share: &Share) -> u32 {
        self.guaranteed_of(WHOLE, node, share).min(WHOLE / self.nodes(share))
    }

    fn guaranteed_of(&self, whole: u32, node: NodeId, share: &Share) -> u32 {
        let is_draining = self.members.get(&node).is_none_or(|member| member.draining);
        let part = u64::from(whole) * u64::from(self.limits.guaranteed_percent);
        let part = part / (100 * u64::from(self.nodes(share)));
        if is_draining { 0 } else { u32::try_from(part).unwrap_or(u32::MAX) }
    }

    /// Connections that `share` lacks of its last request, as far as the node can serve them.
    #[must_use]
    pub fn unmet(&self, node: NodeId, share: &Share) -> u32 {
        let is_draining = self.members.get(&node).is_none_or(|member| member.draining);
        if share.orphan || share.away || is_draining {
            return 0;
        }
        share.want.connections.min(share.ceiling).saturating_sub(share.granted.connections)
    }

    /// Connections that nodes other than `node` lack of their fair shares; kept from a node above its own.
    #[must_use]
    pub fn reserved(&self, node: NodeId) -> u32 {
        let lack = |(other, share): (&NodeId, &Share)| {
            let below_fair = self.fair_share(share).saturating_sub(share.granted.connections);
            if *other == node { 0 } else { self.unmet(*other, share).min(below_fair) }
        };
        self.shares.iter().map(lack).fold(0, u32::saturating_add)
    }

    /// The fair share, as far as it is free: the initial size of a share.
    pub(crate) fn first_grant(&self, share: &Share) -> u32 {
        self.lack_of_fair(share).min(self.free())
    }

    /// Connections to add to the share of `node` after its renewal has returned those that it does not need.
    pub(crate) fn increase(&self, node: NodeId, share: &Share) -> u32 {
        let free = self.free();
        let part = if free > LITTLE_FREE { free / 2 } else { free };
        let asked = self.unmet(node, share).min(CHUNK_MAX).min(part);
        let below_fair = asked.min(self.lack_of_fair(share));
        let left = (free - below_fair).saturating_sub(self.reserved(node));
        below_fair + (asked - below_fair).min(left)
    }

    /// Connections to add so that an idle node has its fair share again, while much is free and no node
    /// waits. The node can admit clients with them while there is no leader.
    pub(crate) fn top_up(&self, share: &Share) -> u32 {
        let (free, lack) = (self.free(), self.lack_of_fair(share));
        let is_plenty = free.saturating_sub(lack) >= self.limits.connections / 4;
        let is_waiting = self.shares.iter().any(|(node, share)| self.unmet(*node, share) > 0);
        if is_plenty && !is_waiting { lack.min(free) } else { 0 }
    }

    /// Connections that the share lacks of its fair share, as far as the node can serve it.
    fn lack_of_fair(&self, share: &Share) -> u32 {
        self.fair_share(share).min(share.ceiling).saturating_sub(share.granted.connections)
    }
}
