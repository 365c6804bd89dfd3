//! Division of the open files that a process may have: some for the node itself, some for its upstreams, the
//! rest for clients.

use super::{Connections, Gateway, Instances, LimitInEffect, Upstream};

/// Files of one child: stdin, stdout, stderr, and two by which its end is seen.
const CHILD_FILES: u64 = 5;
/// Children of an upstream that all clients share: one for each era, and their successors.
const SHARED_CHILDREN: u64 = 4;
/// Upstreams by URL get at most this part of the files that the node does not reserve for itself. Processes
/// get another such part, so neither kind lowers the limits of the other.
const UPSTREAMS_PART: u64 = 4;

/// Shares of the open files.
#[derive(Clone, Debug)]
pub struct FilesPlan {
    /// The files that are shared out.
    pub files: u64,
    /// For connections of clients.
    pub clients: u64,
    /// The section `gateway` for each upstream by URL, with its limits lowered to their part.
    pub of_urls: Gateway,
    /// The same for each upstream that starts processes.
    pub of_programs: Gateway,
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
        let (urls, programs): (Vec<_>, Vec<_>) = upstreams.iter().partition(|one| one.url.is_some());
        let of_urls = fit_urls(gateway, &urls, free / UPSTREAMS_PART);
        let of_programs = fit_programs(gateway, &programs, free / UPSTREAMS_PART);
        let taken = wanted(&urls, &of_urls) + wanted(&programs, &of_programs);
        FilesPlan { files, clients: free - taken.min(free / 2), of_urls, of_programs }
    }

    /// The section `gateway` as it applies to `upstream`.
    #[must_use]
    pub fn gateway_of(&self, upstream: &Upstream) -> &Gateway {
        if upstream.url.is_some() { &self.of_urls } else { &self.of_programs }
    }

    /// Why a limit is lower than configured.
    #[must_use]
    pub fn reason(&self) -> String {
        format!("only {} open files are allowed; raise LimitNOFILE", self.files)
    }

    /// The limits of `gateway` that apply to `upstream`.
    #[must_use]
    pub fn limits_of(&self, upstream: &Upstream, gateway: &Gateway) -> Vec<LimitInEffect> {
        let limit = |key: &str, read: fn(&Gateway) -> u32| {
            let value = read(self.gateway_of(upstream));
            LimitInEffect::new(key, read(gateway).into(), value.into(), &self.reason())
        };
        let mut limits = vec![limit("gateway.queue_requests_max", |gateway| gateway.queue_requests_max)];
        if upstream.url.is_some() {
            limits.push(limit("gateway.sessions_max", |gateway| gateway.sessions_max));
            limits.push(limit("gateway.pool_connections", |gateway| gateway.pool_connections));
        } else if upstream.instances == Instances::Session {
            limits.push(limit("gateway.processes_max", |gateway| gateway.processes_max));
        }
        limits.push(limit("gateway.client_percent_max", |gateway| gateway.client_percent_max));
        limits
    }
}

/// `gateway` with limits by which `urls` take at most `most` files.
fn fit_urls(gateway: &Gateway, urls: &[&Upstream], most: u64) -> Gateway {
    let all = wanted(urls, gateway);
    if all <= most {
        return gateway.clone();
    }
    // Calls get up to half of the files. The limit of sessions is lowered first: a closed session is
    // opened again, but a call would be refused.
    let calls = wanted(urls, &Gateway { sessions_max: 0, ..gateway.clone() });
    let for_calls = calls.min(most / 2);
    Gateway {
        pool_connections: part(gateway.pool_connections, for_calls, calls),
        queue_requests_max: part(gateway.queue_requests_max, for_calls, calls),
        sessions_max: part(gateway.sessions_max, most - for_calls, all - calls),
        ..gateway.clone()
    }
}

/// `gateway` with a limit by which `programs` take at most `most` files.
fn fit_programs(gateway: &Gateway, programs: &[&Upstream], most: u64) -> Gateway {
    let shared = wanted(programs, &Gateway { processes_max: 0, ..gateway.clone() });
    let of_sessions = wanted(programs, gateway) - shared;
    let processes_max = part(gateway.processes_max, most.saturating_sub(shared), of_sessions);
    Gateway { processes_max, ..gateway.clone() }
}

/// `value`, lowered if there are only `most` files where it needs `of`; at least 1.
fn part(value: u32, most: u64, of: u64) -> u32 {
    let part = u64::from(value).saturating_mul(most).checked_div(of);
    part.and_then(|part| u32::try_from(part).ok()).unwrap_or(value).min(value).max(1)
}

fn wanted(upstreams: &[&Upstream], gateway: &Gateway) -> u64 {
    upstreams.iter().map(|one| most_of(one, gateway)).sum()
}

/// The most files that one upstream takes.
fn most_of(upstream: &Upstream, gateway: &Gateway) -> u64 {
    let sum = |values: &[u32]| values.iter().copied().map(u64::from).sum::<u64>();
    match (&upstream.url, upstream.instances) {
        (Some(_), _) => sum(&[gateway.sessions_max, gateway.queue_requests_max, gateway.pool_connections]),
        (None, Instances::Shared) => u64::from(upstream.processes) * SHARED_CHILDREN * CHILD_FILES,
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
        assert_eq!(plan.of_urls.sessions_max, Gateway::default().sessions_max);
        assert_eq!(plan.clients, 1_048_576 - 512 - 11_100 - 20);
    }

    fn own() -> Upstream {
        Upstream { instances: Instances::Session, ..Upstream::new("own") }
    }

    #[test]
    fn upstreams_by_url_do_not_lower_the_limits_of_processes() {
        let plan = plan(20_000, &[vec![url(); 8], vec![own()]].concat());
        let lowered = |upstream| {
            let limits = plan.limits_of(&upstream, &Gateway::default());
            limits.iter().filter(|limit| limit.lowered_because.is_some()).count()
        };
        assert_eq!((plan.gateway_of(&own()).processes_max, lowered(own()), lowered(url())), (100, 0, 3));
    }

    #[test]
    fn processes_that_do_not_fit_take_a_quarter() {
        assert_eq!(plan(20_000, &vec![own(); 9]).of_programs.processes_max, 100);
        assert_eq!(plan(20_000, &vec![own(); 10]).of_programs.processes_max, 93);
        assert_eq!(plan(520, &[own()]).of_programs.processes_max, 1);
    }

    #[test]
    fn with_few_files_upstreams_by_url_take_a_quarter_and_keep_at_least_one_of_each() {
        let plan = plan(20_000, &[url(), url()]);
        let taken = 2 * most_of(&url(), &plan.of_urls);
        assert!(taken <= 19_488 / 4, "{taken}");
        assert_eq!(plan.clients, 19_488 - taken);
        assert!(plan.of_urls.sessions_max > 1_000, "{plan:?}");
        assert_eq!(plan.of_urls.queue_requests_max, 1_000, "calls are not evicted before sessions");
        let many = self::plan(20_000, &vec![url(); 5]);
        assert!(many.of_urls.queue_requests_max > 400 && many.of_urls.sessions_max > 400, "{many:?}");
        let tiny = self::plan(556, &[url()]);
        assert_eq!((tiny.of_urls.queue_requests_max, tiny.of_urls.pool_connections), (4, 1));
        assert!(tiny.clients > 30, "{tiny:?}");
    }
}
