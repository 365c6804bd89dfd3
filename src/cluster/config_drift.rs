//! Compares the upstreams of the nodes: clients get other tools from a node that has others.
//!
//! Each node sends a fingerprint of each upstream's section, never the section itself. Differences count only
//! after a while, so that an operator can change one node after the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_peer::{PeerChannel, PeerRoutes, to_body};
use erlmcp_raft::ReplicaHandle;
use parking_lot::Mutex;

use crate::upstream::Upstreams;
use crate::util::clock;

const PATH: &str = "/peer/v1/upstreams";
/// Interval between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(5);
/// Time for the response of one node.
const RESPONSE_TIME: Duration = Duration::from_secs(2);
/// Time for which a difference lasts before it is reported, in milliseconds.
const REPORT_AFTER_MS: u64 = 30_000;

/// Fingerprints by the names of upstreams.
type Fingerprints = BTreeMap<String, String>;

/// The upstreams of this node, and how other nodes differ.
#[derive(Clone, Default)]
pub(crate) struct ConfigDrift(Arc<DriftInner>);

#[derive(Default)]
struct DriftInner {
    own: Mutex<Option<Arc<Upstreams>>>,
    /// By node: since when it differs, in milliseconds of this node's clock, and how.
    others: Mutex<BTreeMap<u64, (u64, Vec<String>)>>,
}

impl ConfigDrift {
    /// `routes` with the response for other nodes.
    pub(crate) fn routes(&self) -> PeerRoutes {
        PeerRoutes::default().post(
            PATH,
            0,
            self,
            |drift, _| async move { Ok(to_body(&drift.fingerprints())) },
        )
    }

    fn fingerprints(&self) -> Fingerprints {
        self.0.own.lock().as_ref().map(|upstreams| upstreams.fingerprints()).unwrap_or_default()
    }

    /// A line for each upstream that has differed on another node for a while.
    pub(crate) fn differences(&self) -> Vec<String> {
        let now_ms = clock::monotonic_ms();
        let others = self.0.others.lock();
        let lasting = others.iter().filter(|(_, (since_ms, _))| now_ms >= since_ms + REPORT_AFTER_MS);
        lasting
            .flat_map(|(node, (_, how))| how.iter().map(move |how| format!("{how} on node {node}")))
            .collect()
    }

    /// Compares `upstreams` with those of the other members until the node stops.
    pub(crate) async fn watch(self, upstreams: Arc<Upstreams>, replica: ReplicaHandle) {
        *self.0.own.lock() = Some(upstreams);
        let client = &replica.client;
        loop {
            tokio::time::sleep(COMPARE_EVERY).await;
            let members = replica.others();
            self.0.others.lock().retain(|node, _| members.contains_key(node));
            for (node, target) in members {
                let asked =
                    client.post(&target, PeerChannel::Control, PATH, Bytes::new(), RESPONSE_TIME).await;
                let theirs =
                    asked.ok().and_then(|response| serde_json::from_slice::<Fingerprints>(&response).ok());
                // A node that is away, or too old for this request, does not count as different.
                let how = theirs.and_then(|theirs| difference(&self.fingerprints(), &theirs));
                let mut others = self.0.others.lock();
                match how {
                    Some(how) => others.entry(node).or_insert((clock::monotonic_ms(), Vec::new())).1 = how,
                    None => drop(others.remove(&node)),
                }
            }
        }
    }
}

/// How `theirs` differ from `own`, in words.
fn difference(own: &Fingerprints, theirs: &Fingerprints) -> Option<Vec<String>> {
    let missing = own
        .keys()
        .filter(|name| !theirs.contains_key(*name))
        .map(|name| format!("upstream {name} is missing"));
    let more = theirs.iter().filter_map(|(name, print)| match own.get(name) {
        None => Some(format!("upstream {name} is missing here, but exists")),
        Some(own) => (own != print).then(|| format!("upstream {name} is configured differently")),
    });
    let all: Vec<String> = missing.chain(more).collect();
    (!all.is_empty()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_difference_is_named() {
        let prints = |all: &[(&str, &str)]| -> Fingerprints {
            all.iter().map(|(name, print)| ((*name).to_owned(), (*print).to_owned())).collect()
        };
        let own = prints(&[("a", "1"), ("b", "1"), ("c", "1")]);
        assert_eq!(difference(&own, &own), None);
        let how = difference(&own, &prints(&[("b", "2"), ("c", "1"), ("d", "1")])).unwrap();
        let wanted = ["a is missing", "b is configured differently", "d is missing here, but exists"];
        assert_eq!(how, wanted.map(|text| format!("upstream {text}")));
    }
}
