//! Division of the open files that a process may have: some for the node itself, some for its upstreams, the
//! rest for clients.

use super::{Connections, Gateway, Instances, Upstream};

/// Files of one child: stdin, stdout, stderr, and two by which its end is seen.
const CHILD_FILES: u64 = 5;
/// Children of an upstream that all clients share: one for each era, and their successors.
const SHARED_CHILDREN: u64 = 4;
/// Most that upstreams get of the files that the node does not reserve for itself.
const UPSTREAMS_PART: u64 = 4;

/// Shares of the open files.
#[derive(Clone, Debug)]
pub struct FilesPlan {
    /// For connections of clients.
    pub clients: u64,
    /// The section `gateway`, with the limits of each upstream lowered to its part.
    pub gateway: Gateway,
    /// Whether it was lowered.
    pub is_lowered: bool,
}

impl FilesPlan {
    /// Shares out `files`.
    #[must_use]
    pub fn new(
        files: u64,
        connections: &Connections,
        gateway: &Gateway,
        upstreams: &[Upstream],
    ) -> FilesPlan {
        let free = files.saturating_sub(connections.reserve_files.into());
        let wanted = |gateway: &Gateway| upstreams.iter().map(|one| most_of(one, gateway)).sum::<u64>();
        let (all, most) = (wanted(gateway), free / UPSTREAMS_PART);
        if all <= most {
            return FilesPlan { clients: free - all, gateway: gateway.clone(), is_lowered: false };
        }
        let part = |value: u32, most: u64, of: u64| {
            let part = u64::from(value).saturating_mul(most) / of.max(1);
            u32::try_from(part).unwrap_or(value).max(1)
        };
        let of_sessions = |most: u64, of: u64| Gateway {
            sessions_max: part(gateway.sessions_max, most, of),
            processes_max: part(gateway.processes_max, most, of),
            ..gateway.clone()
        };
        // Calls get up to half of the files. The limit of sessions is lowered first: a closed session is
        // opened again, but a call would be refused.
        let calls = wanted(&Gateway { sessions_max: 0, processes_max: 0, ..gateway.clone() });
        let for_calls = calls.min(most / 2);
        let lowered = Gateway {
            pool_connections: part(gateway.pool_connections, for_calls, calls),
            queue_requests_max: part(gateway.queue_requests_max, for_calls, calls),
            ..of_sessions(most - for_calls, all - calls)
        };
        FilesPlan { clients: free - wanted(&lowered).min(free / 2), gateway: lowered, is_lowered: true }
    }
}

/// The most files that one upstream takes.
fn most_of(upstream: &Upstream, gateway: &Gateway) -> u64 {
    let sum = |values: &[u32]| values.iter().copied().map(u64::from).sum::<u64>();
    match (&upstream.url, upstream.instances) {
        (Some(_), _) => sum(&[gateway.sessions_max, gateway.queue_requests_max, gateway.pool_connections]),
        (None, Instances::Shared) => SHARED_CHILDREN * CHILD_FILES,
        (None, Instances::Session) => (SHARED_CHILDREN + u64::from(gateway.processes_max)) * CHILD_FILES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url() -> Upstream {
        Upstream { url: Some("http://localhost:1/mcp".to_owned()), ..Upstream::new("web") }
    }

    fn plan(files: u64, upstreams: &[Upstream]) -> FilesPlan {
        FilesPlan::new(files, &Connections::default(), &Gateway::default(), upstreams)
    }

    #[test]
    fn without_upstreams_clients_have_all_that_the_node_does_not_keep() {
        assert_eq!(plan(20_000, &[]).clients, 20_000 - 512);
        assert_eq!(plan(100, &[]).clients, 0);
    }

    #[test]
    fn with_many_files_each_upstream_has_what_its_keys_say() {
        let plan = plan(1_048_576, &[url(), Upstream::new("shared")]);
        assert_eq!(plan.gateway.sessions_max, Gateway::default().sessions_max);
        assert_eq!(plan.clients, 1_048_576 - 512 - 11_100 - 20);
    }

    #[test]
    fn with_few_files_upstreams_together_take_a_quarter_and_keep_at_least_one_of_each() {
        let own = Upstream { instances: Instances::Session, ..Upstream::new("own") };
        let upstreams = [url(), url(), own];
        let plan = plan(20_000, &upstreams);
        let taken: u64 = upstreams.iter().map(|one| most_of(one, &plan.gateway)).sum();
        assert!(taken <= 19_488 / 4 + 20, "{taken}");
        assert_eq!(plan.clients, 19_488 - taken);
        assert!(plan.gateway.sessions_max > 1_000 && plan.gateway.processes_max > 10, "{plan:?}");
        assert_eq!(plan.gateway.queue_requests_max, 1_000, "calls are not evicted before sessions");
        let many = self::plan(20_000, &vec![url(); 5]);
        assert!(many.gateway.queue_requests_max > 400 && many.gateway.sessions_max > 400, "{many:?}");
        let tiny = self::plan(556, &[url()]);
        assert_eq!((tiny.gateway.queue_requests_max, tiny.gateway.pool_connections), (4, 1));
        assert!(tiny.clients > 30, "{tiny:?}");
    }
}
