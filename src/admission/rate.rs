//! Rates of single clients: how many connections, messages, tool calls and subscriptions each may begin per
//! second.
//!
//! The library `governor` keeps them; no other file names it. A client is its [`ClientKey`]. Many agents may
//! share an address, so an address has higher rates than a principal.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use governor::clock::{Clock as _, DefaultClock};
use governor::nanos::Nanos;
use governor::state::keyed::{DashMapStateStore, ShrinkableKeyedStateStore};
use governor::state::{InMemoryState, NotKeyed, StateStore};
use governor::{Quota, RateLimiter};
use ipnet::IpNet;

use super::offenders::Offenders;
use crate::api::LimitsReport;
use crate::auth::client_address::{TrustedProxies, address_block};
use crate::auth::{Client, ClientKey};
use crate::config::{ServiceConfig, network, tool_rate};
use crate::mcp::{Method, NamePattern, ResolvedName};
use crate::util::clock;

/// Clients that each limit remembers. Further ones share one bucket, so they are neither all refused nor all
/// let through.
const CLIENTS_MAX: usize = 200_000;
/// Shortest time between two warnings about proxies, in milliseconds: any client can cause one.
const WARN_INTERVAL_MS: u64 = 600_000;
/// Burst of the rate of a single tool, in seconds of that rate. It is short, because it protects the tool.
const TOOL_BURST_S: u32 = 2;

const MESSAGES_OF_ADDRESS: &str = "limits.messages_per_second";
const MESSAGES_OF_PRINCIPAL: &str = "limits.messages_per_second_per_principal";

/// Buckets by client.
#[derive(Default)]
struct Buckets {
    known: DashMapStateStore<ClientKey>,
    others: InMemoryState,
}

impl StateStore for Buckets {
    type Key = ClientKey;

    fn measure_and_replace<T, F, E>(&self, client: &ClientKey, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        if let Some(bucket) = self.known.get(client) {
            return bucket.measure_and_replace(&NotKeyed::NonKey, decide);
        }
        if self.known.len() < CLIENTS_MAX {
            self.known.measure_and_replace(client, decide)
        } else {
            self.others.measure_and_replace(&NotKeyed::NonKey, decide)
        }
    }
}

impl ShrinkableKeyedStateStore<ClientKey> for Buckets {
    fn retain_recent(&self, drop_below: Nanos) {
        self.known.retain_recent(drop_below);
    }

    fn shrink_to_fit(&self) {
        self.known.shrink_to_fit();
    }

    fn len(&self) -> usize {
        self.known.len()
    }

    fn is_empty(&self) -> bool {
        self.known.is_empty()
    }
}

/// One limit for each client.
pub(super) struct Limit {
    /// Key of the configuration.
    key: &'static str,
    buckets: RateLimiter<ClientKey, Buckets, DefaultClock>,
}

impl Limit {
    /// `per_second` on average, and the rate of `burst_s` seconds at once after a pause.
    pub(super) fn new(key: &'static str, per_second: u32, burst_s: u32) -> Limit {
        let least = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let burst = per_second.saturating_mul(burst_s);
        let quota = Quota::per_second(least(per_second)).allow_burst(least(burst));
        Limit { key, buckets: RateLimiter::new(quota, Buckets::default(), DefaultClock::default()) }
    }

    pub(super) fn check(&self, client: &ClientKey) -> Result<(), TooFast> {
        self.buckets.check_key(client).map_err(|not_until| {
            let wait = not_until.wait_time_from(self.buckets.clock().now());
            TooFast { key: self.key, retry_after_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) + 1 }
        })
    }

    /// Forgets clients whose buckets are full again.
    pub(super) fn clean(&self) {
        self.buckets.retain_recent();
        self.buckets.shrink_to_fit();
    }
}

/// The rates of one kind of client: of addresses, or of principals.
struct Rates {
    messages: Limit,
    tool_calls: Limit,
    subscriptions: Limit,
}

/// A client sends faster than it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooFast {
    /// Key of the limit.
    pub key: &'static str,
    /// Time after which the same message is let through, in milliseconds.
    pub retry_after_ms: u64,
}

/// Why a new connection is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnedAway {
    /// Its address is blocked: it gets no response.
    Blocked,
    /// Its address opens connections faster than it may.
    TooFast,
}

/// New connections that a node accepts per second, from all clients together.
pub struct AcceptRate(RateLimiter<NotKeyed, InMemoryState, DefaultClock>);

impl AcceptRate {
    /// `per_second` on average, and as many at once after a pause.
    #[must_use]
    pub fn new(per_second: u32) -> AcceptRate {
        let per_second = NonZeroU32::new(per_second).unwrap_or(NonZeroU32::MIN);
        AcceptRate(RateLimiter::direct(Quota::per_second(per_second)))
    }

    /// Counts a connection. The time to wait before the next is taken; further ones wait in the listen queue.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        let not_until = self.0.check().err()?;
        Some(not_until.wait_time_from(self.0.clock().now()))
    }
}

/// The rates that are in force now, for code that outlives a reload. The default has none.
#[derive(Clone, Default)]
pub struct CurrentRates(Option<Arc<ReadRates>>);

type ReadRates = dyn Fn() -> Option<Arc<ClientRates>> + Send + Sync;

impl CurrentRates {
    /// Those that `read` returns.
    pub fn new(read: impl Fn() -> Option<Arc<ClientRates>> + Send + Sync + 'static) -> CurrentRates {
        CurrentRates(Some(Arc::new(read)))
    }

    /// `None` while they are turned off.
    #[must_use]
    pub fn get(&self) -> Option<Arc<ClientRates>> {
        self.0.as_ref()?()
    }
}

/// Limits of section `limits` that count by the second.
pub struct ClientRates {
    exempt: Vec<IpNet>,
    proxies: TrustedProxies,
    offenders: Offenders,
    connections: Limit,
    /// Connections that one address may hold; `None` is all.
    open_max: Option<u32>,
    of_addresses: Rates,
    of_principals: Rates,
    /// Limits of single tools.
    tools: Vec<(NamePattern, Limit)>,
    /// Earliest time of the next warning about a proxy, in milliseconds.
    warns_at_ms: AtomicU64,
}

impl ClientRates {
    /// `None` if they are turned off. `config` was checked at the start.
    #[must_use]
    pub fn new(config: &ServiceConfig) -> Option<ClientRates> {
        let limits = &config.limits;
        let rate = |key, per_second| Limit::new(key, per_second, limits.burst_s);
        let tool = |(name, n)| (NamePattern::new(name), Limit::new("limits.tools", n, TOOL_BURST_S));
        let percent = limits.connections_percent_per_address;
        let tools = limits.tools.iter().filter_map(|text| tool_rate(text));
        let proxies: Vec<IpNet> =
            config.http.trusted_proxies.iter().filter_map(|text| network(text)).collect();
        limits.enabled.then(|| ClientRates {
            exempt: limits.exempt.iter().filter_map(|text| network(text)).collect(),
            proxies: TrustedProxies::new(&proxies),
            offenders: Offenders::new(config),
            connections: rate(
                "limits.connections_per_second_per_address",
                limits.connections_per_second_per_address,
            ),
            open_max: (percent < 100)
                .then(|| (config.http.connections_max.saturating_mul(percent) / 100).max(1)),
            of_addresses: Rates {
                messages: rate(MESSAGES_OF_ADDRESS, limits.messages_per_second),
                tool_calls: rate("limits.tool_calls_per_second", limits.tool_calls_per_second),
                subscriptions: rate("limits.subscriptions_per_second", limits.subscriptions_per_second),
            },
            of_principals: Rates {
                messages: rate(MESSAGES_OF_PRINCIPAL, limits.messages_per_second_per_principal),
                tool_calls: rate(
                    "limits.tool_calls_per_second_per_principal",
                    limits.tool_calls_per_second_per_principal,
                ),
                subscriptions: rate(
                    "limits.subscriptions_per_second_per_principal",
                    limits.subscriptions_per_second_per_principal,
                ),
            },
            tools: tools.map(tool).collect(),
            warns_at_ms: AtomicU64::new(0),
        })
    }

    /// Keeps the addresses blocked that `before` has blocked.
    pub fn inherit(&self, before: &ClientRates) {
        self.offenders.inherit(&before.offenders);
    }

    fn is_exempt(&self, address: IpAddr) -> bool {
        self.exempt.iter().any(|block| block.contains(&address))
    }

    fn rates_of(&self, client: &Client) -> &Rates {
        if client.principal.is_anonymous() { &self.of_addresses } else { &self.of_principals }
    }

    /// The address block for which a connection from `address` counts; `None` if it has no limits.
    #[must_use]
    pub fn limited_block(&self, address: IpAddr) -> Option<IpAddr> {
        let address = address.to_canonical();
        let is_free = self.is_exempt(address) || self.proxies.trusts(address);
        (!is_free).then(|| address_block(address))
    }

    /// The key for which open connections from `address` count, and their limit; `None` if there is none.
    #[must_use]
    pub fn open_max(&self, address: IpAddr) -> Option<(ClientKey, u32)> {
        self.limited_block(address).map(ClientKey::Address).zip(self.open_max)
    }

    /// Counts a new connection from `address`. A trusted proxy may open any number.
    ///
    /// # Errors
    /// [`TurnedAway`].
    pub fn connect(&self, address: IpAddr) -> Result<(), TurnedAway> {
        let Some(address) = self.limited_block(address) else { return Ok(()) };
        if self.offenders.is_blocked(address) {
            return Err(TurnedAway::Blocked);
        }
        self.connections.check(&ClientKey::Address(address)).map_err(|_| {
            self.offenders.refused(address);
            TurnedAway::TooFast
        })
    }

    /// Logs that `address` claims to forward requests of other clients, though it is no trusted proxy. An
    /// exempt address causes no warning, because nothing limits its clients.
    pub fn warn_of_proxy(&self, address: IpAddr) {
        if self.limited_block(address).is_none() {
            return;
        }
        let now_ms = clock::monotonic_ms();
        let next = |at_ms| (now_ms >= at_ms).then_some(now_ms + WARN_INTERVAL_MS);
        if self.warns_at_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok() {
            tracing::warn!(
                %address,
                "requests arrive through a proxy that is not in http.trusted_proxies: all of its clients \
                 count as one, and are blocked together"
            );
        }
    }

    /// Addresses that are blocked, and those that were refused most.
    #[must_use]
    pub fn report(&self) -> LimitsReport {
        self.offenders.report()
    }

    /// Serves an address again; false if it was not blocked.
    #[must_use]
    pub fn unblock(&self, address: IpAddr) -> bool {
        self.offenders.unblock(address_block(address.to_canonical()))
    }

    /// Counts a message of a client, before it is read.
    ///
    /// # Errors
    /// The limit that it exceeds.
    pub fn count_message(&self, client: &Client) -> Result<(), TooFast> {
        if self.is_exempt(client.address) {
            return Ok(());
        }
        self.rates_of(client).messages.check(&client.key())
    }

    /// The key of the limit on the messages of `client`.
    #[must_use]
    pub fn key_of_messages(client: &Client) -> &'static str {
        if client.principal.is_anonymous() { MESSAGES_OF_ADDRESS } else { MESSAGES_OF_PRINCIPAL }
    }

    /// Whether the address of `client` is blocked.
    #[must_use]
    pub fn is_blocked(&self, client: &Client) -> bool {
        self.offenders.is_blocked(address_block(client.address))
    }

    /// Counts a request against the limits of its kind. `tool` is what a call was resolved to, with the name
    /// that clients see.
    ///
    /// # Errors
    /// The limit that it exceeds.
    pub fn count_request(
        &self,
        client: &Client,
        method: &Method,
        tool: Option<(ResolvedName<'_>, &str)>,
    ) -> Result<(), TooFast> {
        if self.is_exempt(client.address) {
            return Ok(());
        }
        match method {
            Method::ToolsCall => {
                let key = client.key();
                self.rates_of(client).tool_calls.check(&key)?;
                let Some((name, exposed)) = tool else { return Ok(()) };
                let mut limits =
                    self.tools.iter().filter(|(tools, _)| tools.matches(name) || tools.matches_text(exposed));
                limits.try_for_each(|(_, limit)| limit.check(&key))
            }
            Method::ResourcesSubscribe | Method::Listen => {
                self.rates_of(client).subscriptions.check(&client.key())
            }
            _ => Ok(()),
        }
    }

    /// Counts a refusal for a rate against the address of `client`, which is blocked after too many.
    pub fn refused(&self, client: &Client) {
        self.offenders.refused(address_block(client.address));
    }

    /// Forgets clients whose buckets are full again.
    pub fn clean(&self) {
        for rates in [&self.of_addresses, &self.of_principals] {
            [&rates.messages, &rates.tool_calls, &rates.subscriptions].into_iter().for_each(Limit::clean);
        }
        self.tools.iter().for_each(|(_, limit)| limit.clean());
        self.connections.clean();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::ListKind;
    use crate::util::clock::monotonic_ms;

    fn rates(change: impl FnOnce(&mut ServiceConfig)) -> ClientRates {
        let mut config = ServiceConfig::default();
        (config.limits.burst_s, config.limits.exempt) = (2, Vec::new());
        (config.limits.messages_per_second, config.limits.tool_calls_per_second) = (100, 50);
        change(&mut config);
        ClientRates::new(&config).unwrap()
    }

    const ANONYMOUS: &str = "anonymous";

    fn client(user: &str, address: &str) -> Client {
        Client { principal: user.into(), address: address.parse().unwrap() }
    }

    fn let_through(rates: &ClientRates, user: &str, address: &str) -> usize {
        let client = client(user, address);
        (0..300).filter(|_| rates.count_message(&client).is_ok()).count()
    }

    /// Most messages that a rate of `per_second` has earned since `start_ms`. The limiter reads the real
    /// clock.
    fn earned(start_ms: u64, per_second: u64) -> usize {
        usize::try_from((monotonic_ms() - start_ms + 1) * per_second / 1_000 + 1).unwrap()
    }

    #[test]
    fn each_client_has_its_own_rate_and_loopback_none() {
        let (rates, start_ms) = (rates(|_| {}), monotonic_ms());
        for (user, address) in [(ANONYMOUS, "10.0.0.1"), (ANONYMOUS, "10.0.0.2"), ("ada", "10.0.0.1")] {
            let passed = let_through(&rates, user, address);
            assert!((200..=200 + earned(start_ms, 100)).contains(&passed), "{user} at {address}: {passed}");
        }
        let passed = let_through(&rates, "ada", "10.0.0.3");
        assert!(passed <= earned(start_ms, 100), "a user is one client anywhere: {passed}");
        let ada = client("ada", "10.0.0.1");
        let refused = (0..10_000).find_map(|_| rates.count_message(&ada).err()).unwrap();
        assert_eq!(refused.key, "limits.messages_per_second_per_principal");
        assert!(refused.retry_after_ms <= 11, "{refused:?}");
        let exempt = self::rates(|config| config.limits.exempt = ServiceConfig::default().limits.exempt);
        for local in ["127.0.0.1", "127.9.9.9", "::1"] {
            assert_eq!(let_through(&exempt, ANONYMOUS, local), 300);
        }
    }

    fn by_default() -> ClientRates {
        ClientRates::new(&ServiceConfig::default()).expect("they are on by default")
    }

    #[test]
    fn by_default_3000_agents_of_one_address_can_begin_at_once_and_a_flood_is_refused() {
        let (rates, office) = (by_default(), client(ANONYMOUS, "10.0.0.1"));
        let begin = [Method::Initialize, Method::Ping, Method::ToolsList, Method::ResourcesSubscribe];
        for _ in 0..3_000 {
            assert_eq!([rates.connect(office.address), rates.connect(office.address)], [Ok(()); 2]);
            for method in begin.iter().chain([&Method::ToolsCall; 4]) {
                assert_eq!(rates.count_message(&office), Ok(()));
                assert_eq!(rates.count_request(&office, method, None), Ok(()));
            }
        }
        let refused = (0..1_000_000).find_map(|_| rates.count_message(&office).err());
        assert_eq!(refused.map(|refused| refused.key), Some("limits.messages_per_second"));
    }

    #[test]
    fn a_low_rate_has_a_burst_of_burst_s_times_that_rate() {
        let rates = rates(|config| (config.limits.messages_per_second, config.limits.burst_s) = (3, 7));
        let (start_ms, passed) = (monotonic_ms(), let_through(&rates, ANONYMOUS, "10.0.0.1"));
        assert!((21..=21 + earned(start_ms, 3)).contains(&passed), "{passed}");
    }

    #[test]
    fn only_a_limited_address_causes_the_warning_about_a_proxy() {
        let rates = by_default();
        for (address, has_warned) in [("127.0.0.1", false), ("::ffff:127.0.0.1", false), ("10.0.0.1", true)] {
            rates.warn_of_proxy(address.parse().unwrap());
            assert_eq!(rates.warns_at_ms.load(Ordering::Relaxed) > 0, has_warned, "{address}");
        }
    }

    #[test]
    fn exempt_addresses_and_trusted_proxies_may_hold_all_connections() {
        let mut config = ServiceConfig::default();
        config.http.trusted_proxies = vec!["10.0.0.9".into()];
        let rates = ClientRates::new(&config).unwrap();
        let max = |address: &str| rates.open_max(address.parse().unwrap()).map(|(_, max)| max);
        assert_eq!(["10.0.0.1", "10.0.0.9", "127.0.0.1"].map(max), [Some(22_500), None, None]);
    }

    #[test]
    fn tools_have_rates_by_either_form_of_their_names() {
        let rates = rates(|config| config.limits.tools = vec!["search=1".into(), "github__*=2".into()]);
        // A client each, because they share the rate of all tools.
        for (address, upstream, name, per_second) in [
            ("10.0.0.1", "a", "search", 1),
            ("10.0.0.2", "github", "list", 2),
            ("10.0.0.3", "a", "searches", 50),
        ] {
            let (start_ms, burst) = (monotonic_ms(), usize::try_from(2 * per_second).unwrap());
            let tool = Some((ResolvedName { kind: ListKind::Tools, upstream, prefix: None, name }, name));
            let call = || rates.count_request(&client(ANONYMOUS, address), &Method::ToolsCall, tool);
            let passed = (0..300).filter(|_| call().is_ok()).count();
            assert!((burst..=burst + earned(start_ms, per_second)).contains(&passed), "{name}: {passed}");
        }
    }

    #[test]
    fn a_million_addresses_take_bounded_memory_and_are_forgotten() {
        let rates = rates(|_| {});
        let passed = (0..1_000_000_u32)
            .filter(|n| rates.count_message(&Client::identify(n.to_be_bytes().into())).is_ok());
        let passed = passed.count();
        assert!((CLIENTS_MAX..CLIENTS_MAX * 2).contains(&passed), "{passed}");
        assert_eq!(rates.of_addresses.messages.buckets.len(), CLIENTS_MAX);
        // One message is paid for after 10 ms.
        let end_ms = monotonic_ms() + 60_000;
        while !rates.of_addresses.messages.buckets.is_empty() && monotonic_ms() < end_ms {
            rates.of_addresses.messages.buckets.retain_recent();
        }
        assert!(rates.of_addresses.messages.buckets.is_empty());
    }
}
