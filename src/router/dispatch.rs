//! One set of providers: their merged lists, and the dispatch of a request by its method.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;

use super::by_task::Tasks;
use super::follow::{Followed, follow, follow_events};
use super::merge::{Merged, Route};
use super::names::warn_of_names;
use super::request::RoutedRequest;
use super::rewrite::{ProviderNames, exposed_uri, with_links};
use super::task_memory::TaskMemory;
use crate::mcp::{
    CallResult, Caller, Catalog, Era, Event, HeaderParam, ListKind, Method, Notification, Provider, RawJson,
    RawObject, Request, Responder, Routing, RpcError, Served, TaskName, add_cache_meta, is_tool_error, raw,
};
use crate::telemetry::metrics::{Metric, Registry, TOOL_ERROR};
use crate::util::clock;

/// Longest wait until all upstreams have accepted a setting (a log level).
const BROADCAST_TIME: Duration = Duration::from_secs(1);

/// One set of providers: the route from a request to each of them, and their lists as one.
pub struct Routes {
    pub(super) providers: Arc<[Arc<dyn Provider>]>,
    tasks: Tasks,
    legacy: Followed,
    modern: Followed,
    metrics: Arc<Registry>,
    stop: CancellationToken,
}

/// Parts that one set of providers hands on to the next.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) tasks: Arc<TaskMemory>,
    pub(super) metrics: Arc<Registry>,
}

impl Routes {
    /// See `Router::start`.
    pub(super) fn start(
        providers: Vec<Arc<dyn Provider>>,
        start_wait: Duration,
        shared: &Shared,
        events: &broadcast::Sender<Event>,
        stop: CancellationToken,
    ) -> Arc<Routes> {
        let legacy = follow(&providers, Era::Legacy, start_wait, &stop);
        let modern = follow(&providers, Era::Modern, start_wait, &stop);
        for provider in &providers {
            let (name, prefix): (Arc<str>, _) = (provider.name().into(), provider.prefix().map(Arc::from));
            let (from, to) = (provider.events(), events.clone());
            tokio::spawn(follow_events(prefix.clone(), from, to, stop.clone()));
            provider.learn_names(Arc::new(ProviderNames { name, prefix, memory: shared.tasks.clone() }));
        }
        let providers: Arc<[_]> = providers.into();
        let tasks = Tasks { memory: shared.tasks.clone(), providers: providers.clone() };
        let routes = Arc::new(Routes {
            providers,
            tasks,
            legacy,
            modern,
            metrics: shared.metrics.clone(),
            stop: stop.clone(),
        });
        let named = routes.clone();
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            let eras = [Era::Legacy, Era::Modern];
            join_all(eras.map(|era| named.started(era))).await;
            warn_of_names(&eras.map(|era| named.catalog(era)));
        }));
        routes
    }

    /// Ends the tasks that follow the providers; requests go on.
    pub(super) fn retire(&self) {
        self.stop.cancel();
    }

    /// The merged catalog of `era` now, names as clients see them.
    #[must_use]
    pub fn catalog(&self, era: Era) -> Arc<Catalog> {
        self.merged(era).catalog.clone()
    }

    pub(super) fn followed(&self, era: Era) -> &Followed {
        match era {
            Era::Legacy => &self.legacy,
            Era::Modern => &self.modern,
        }
    }

    /// Whether the lists of `era` are whole: the first starts of all providers are over, or took too long.
    #[must_use]
    pub fn has_started(&self, era: Era) -> bool {
        self.followed(era).has_started.initialized()
    }

    /// Waits until [`Routes::has_started`].
    pub async fn started(&self, era: Era) {
        self.followed(era).has_started.wait().await;
    }

    /// Forwards a client's notification to every provider.
    pub fn notify(&self, notification: &Notification, caller: &Caller) {
        for provider in &*self.providers {
            provider.notify(notification, caller);
        }
    }

    /// Notifies every provider that a legacy session has ended.
    pub fn session_ended(&self, session_key: &str) {
        for provider in &*self.providers {
            provider.session_ended(session_key);
        }
        self.tasks.session_ended(session_key);
    }

    /// The task for which a modern listener gives the id `id`; `None` if it belongs to another client or does
    /// not exist.
    #[must_use]
    pub fn task(&self, caller: &Caller, id: &str) -> Option<TaskName> {
        self.tasks.name(caller, id)
    }

    /// The params of a notification about `task` as this caller may see them.
    #[must_use]
    pub fn task_params(&self, caller: &Caller, task: &TaskName, params: &RawJson) -> RawObject {
        self.tasks.params_for(caller, task, params)
    }

    /// The parameters of `tool` that modern clients repeat in headers.
    #[must_use]
    pub fn header_params(&self, era: Era, tool: &str) -> Vec<HeaderParam> {
        self.merged(era).header_params(tool)
    }

    /// The requested page of the list `kind`, completed by `stamp` if the list is new.
    ///
    /// # Errors
    /// -32602 for a cursor that the node did not issue.
    pub fn page(
        &self,
        era: Era,
        kind: ListKind,
        params: &RawObject,
        stamp: impl FnOnce(RawJson) -> RawJson,
    ) -> Result<RawJson, RpcError> {
        let cursor = params.read::<String>("cursor");
        let cursor = cursor.map_err(|error| RpcError::invalid_params(format!("cursor: {error}")))?;
        self.merged(era).page(kind, cursor.as_deref(), stamp)
    }

    /// Lets the provider serve that the request names; lists are not served but are [`Routes::page`]s.
    ///
    /// # Errors
    /// The provider's own error; -32602 for an unknown tool, prompt or task; the era's "resource not found";
    /// -32601 for an unknown method.
    pub fn serve<'a>(
        self: Arc<Self>,
        request: &'a Request,
        caller: &'a Caller,
        responder: &'a Responder,
    ) -> Served<'a> {
        Box::pin(async move {
            let mut merged = self.merged(caller.era());
            if !self.has_started(caller.era()) && !is_listed(&merged, request) {
                self.started(caller.era()).await;
                merged = self.merged(caller.era());
            }
            let routed = RoutedRequest { merged: &merged, request, caller, responder };
            let result = match request.method.routing() {
                Routing::Name(kind) => self.resolve_name(&routed, kind).await,
                Routing::Uri => Box::pin(self.resolve_uri(&routed)).await,
                Routing::Reference => Box::pin(self.resolve_reference(&routed)).await,
                Routing::All => Box::pin(self.to_all(&routed)).await,
                Routing::Task => Box::pin(self.tasks.serve(&routed)).await,
                Routing::List(_) | Routing::Edge => {
                    Err(RpcError::method_not_found(caller.era(), &request.method))
                }
            }?;
            Ok(match request.method.ttl_ms() {
                Some(ttl_ms) if caller.era() == Era::Modern => add_cache_meta(&result, ttl_ms, "private"),
                _ => result,
            })
        })
    }

    fn merged(&self, era: Era) -> Arc<Merged> {
        self.followed(era).merged.borrow().clone()
    }

    /// Counts the time and the failures of a tool.
    pub(super) async fn timed(&self, tool: &Route, result: impl Future<Output = CallResult>) -> CallResult {
        let name = &*tool.exposed;
        let started_us = clock::monotonic_us();
        let result = result.await;
        let durations = tool.durations.get_or_init(|| self.metrics.histogram(Metric::ToolDuration, name));
        durations.record(clock::monotonic_us().saturating_sub(started_us));
        let is_error = result.as_ref().is_ok_and(is_tool_error);
        if is_error {
            self.metrics.add_to(Metric::RequestsFailed, TOOL_ERROR, 1);
        }
        if is_error || result.is_err() {
            self.metrics.add_to(Metric::ToolCallsFailed, name, 1);
        }
        result
    }

    async fn to_all(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let capability = routed.request.method.capability().unwrap_or_default();
        let offering = self.providers.iter().zip(&routed.merged.capabilities);
        let offering = offering.filter(|(_, capabilities)| capabilities.0.get(capability).is_some());
        let told = join_all(offering.map(|(provider, _)| async {
            if let Err(error) = provider.serve(routed.request, routed.caller, routed.responder).await {
                let method = &*routed.request.method;
                tracing::debug!(provider = provider.name(), error = ?error.message, method, "refused");
            }
        }));
        // An upstream that hangs gets the level at its next start.
        let _ = tokio::time::timeout(BROADCAST_TIME, told).await;
        Ok(RawObject::new().to_raw())
    }

    pub(super) async fn call(
        &self,
        routed: &RoutedRequest<'_>,
        index: usize,
        request: &Request,
    ) -> CallResult {
        let result = self.providers[index].serve(request, routed.caller, routed.responder).await?;
        Ok(self.tasks.expose(routed, index, with_links(self.providers[index].prefix(), result)))
    }

    pub(super) async fn forward(
        &self,
        routed: &RoutedRequest<'_>,
        route: &Route,
        member: &str,
        exposed: &str,
    ) -> CallResult {
        let result = if *route.upstream_name == *exposed {
            self.call(routed, route.provider, routed.request).await?
        } else {
            let mut request = routed.request.clone();
            request.params.set(member, raw(&*route.upstream_name));
            self.call(routed, route.provider, &request).await?
        };
        if routed.request.method != Method::ResourcesRead {
            return Ok(result);
        }
        let prefix = self.providers[route.provider].prefix();
        let usual = prefix.map_or_else(
            || route.upstream_name.to_string(),
            |prefix| exposed_uri(prefix, &route.upstream_name),
        );
        Ok(if *usual == *exposed { result } else { expose_contents(&result, &usual, exposed) })
    }
}

/// A read resource names itself in its contents: there too it gets the name that the client used, in place of
/// its usual one.
fn expose_contents(result: &RawJson, usual: &str, exposed: &str) -> RawJson {
    let Ok(mut members) = result.to_object() else { return result.to_owned() };
    let Ok(Some(mut contents)) = members.read::<Vec<RawObject>>("contents") else { return result.to_owned() };
    for content in &mut contents {
        if content.text("uri").as_deref() == Some(usual) {
            content.set("uri", raw(exposed));
        }
    }
    members.set("contents", raw(&contents));
    members.to_raw()
}

/// Whether the lists have the target of `request`, or it needs none.
fn is_listed(merged: &Merged, request: &Request) -> bool {
    let has = |kind, member| {
        request.params.text(member).is_some_and(|target| merged.route(kind, &target).is_some())
    };
    match request.method.routing() {
        Routing::Name(kind) => has(kind, "name"),
        Routing::Uri => has(ListKind::Resources, "uri"),
        Routing::Reference => false,
        Routing::All | Routing::Task | Routing::List(_) | Routing::Edge => true,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::sync::watch;

    use super::super::{Router, TaskKey};
    use super::*;
    use crate::mcp::{Item, LEGACY_LATEST, List, Message, parse};

    /// Responds to each request with its own content, so that a test sees what arrived.
    struct Mirror {
        name: &'static str,
        catalog: watch::Sender<Arc<Catalog>>,
        events: broadcast::Sender<Event>,
        knows: &'static [&'static str],
    }

    impl Provider for Mirror {
        fn name(&self) -> &str {
            self.name
        }
        fn prefix(&self) -> Option<&str> {
            Some(self.name)
        }
        fn catalog(&self, _: Era) -> watch::Receiver<Arc<Catalog>> {
            self.catalog.subscribe()
        }
        fn events(&self) -> broadcast::Receiver<Event> {
            self.events.subscribe()
        }
        fn serve<'a>(&'a self, request: &'a Request, caller: &'a Caller, _: &'a Responder) -> Served<'a> {
            Box::pin(async move {
                if let Some(uri) = request.params.text("uri") {
                    if !self.knows.contains(&&*uri) {
                        return Err(RpcError::resource_not_found(caller.era(), &uri));
                    }
                    let contents = [BTreeMap::from([("uri", &*uri), ("from", self.name)])];
                    return Ok(raw(&BTreeMap::from([("contents", contents)])));
                }
                let mut seen = request.params.clone();
                seen.set("from", raw(self.name));
                Ok(seen.to_raw())
            })
        }
        fn notify(&self, _: &Notification, _: &Caller) {}
        fn session_ended(&self, _: &str) {}
    }

    fn list(kind: ListKind, keys: &[&str], version: u64) -> List {
        let items = keys.iter().map(|key| {
            let value = raw(&BTreeMap::from([(kind.key(), key)]));
            Item::read(kind, &value).unwrap()
        });
        List { version, items: items.collect() }
    }

    fn mirror(
        name: &'static str,
        tools: &[&str],
        resources: &[&str],
        knows: &'static [&'static str],
    ) -> Arc<Mirror> {
        let mut capabilities = RawObject::new();
        capabilities.set("resources", raw(&serde_json::json!({})));
        let catalog = Catalog {
            capabilities: crate::mcp::ServerCapabilities(capabilities),
            tools: list(ListKind::Tools, tools, 1),
            resources: list(ListKind::Resources, resources, 1),
            templates: list(ListKind::Templates, &[&format!("{name}://{{id}}/x")], 1),
            ..Catalog::default()
        };
        let (catalog, _) = watch::channel(Arc::new(catalog));
        Arc::new(Mirror { name, catalog, events: broadcast::channel(8).0, knows })
    }

    fn caller() -> Caller {
        Caller {
            version: LEGACY_LATEST,
            principal: crate::mcp::ANONYMOUS.into(),
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            capabilities: Arc::default(),
            client_info: None,
            log_level: None,
            session: None,
        }
    }

    pub(super) async fn call(router: &Router, method: &str, params: &str) -> Result<String, i64> {
        let text = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"{method}","params":{params}}}"#);
        let Ok(Message::Request(request)) = parse(text.to_owned()) else { panic!("no request: {text}") };
        let (responder, _frames) = Responder::new(None, CancellationToken::new());
        let response = router.routes().serve(&request, &caller(), &responder).await;
        response.map(|result| result.get().to_owned()).map_err(|error| error.code)
    }

    fn start(providers: &[Arc<Mirror>]) -> (Arc<Router>, tokio_util::sync::DropGuard) {
        let stop = CancellationToken::new();
        let all = providers.iter().map(|p| p.clone() as Arc<dyn Provider>).collect();
        (
            Router::start(all, Duration::ZERO, TaskKey::derive(b"test"), Arc::default(), &stop),
            stop.drop_guard(),
        )
    }

    #[tokio::test]
    async fn a_call_reaches_its_provider_under_the_providers_own_name() {
        let (router, _stop) = start(&[mirror("a", &["x", "y"], &[], &[]), mirror("b", &["x"], &[], &[])]);
        let big = r#"{"name":"b__x","arguments":{"n":123456789012345678901234567890}}"#;
        let response = call(&router, "tools/call", big).await.unwrap();
        assert!(response.contains(r#""from":"b""#) && response.contains(r#""name":"x""#), "{response}");
        assert!(response.contains("123456789012345678901234567890"), "{response}");
        assert_eq!(call(&router, "tools/call", r#"{"name":"x"}"#).await, Err(-32602));
        assert_eq!(call(&router, "tools/call", "{}").await, Err(-32602));
        assert_eq!(call(&router, "nonsense", "{}").await, Err(-32601));
        let cursor = RawObject::parse(r#"{"cursor":7}"#).unwrap();
        let refused = router.routes().page(Era::Legacy, ListKind::Tools, &cursor, |result| result);
        assert_eq!(refused.unwrap_err().code, -32602);
    }

    #[tokio::test]
    async fn a_resource_is_found_by_list_by_template_and_by_asking() {
        let providers = [
            mirror("a", &[], &["t://same"], &["t://same", "a://7/x"]),
            mirror("b", &[], &["t://same"], &["t://same", "hidden://z"]),
        ];
        let (router, _stop) = start(&providers);
        for (uri, from) in [("a://7/x", "a"), ("hidden://z", "b"), ("b+t://same", "b")] {
            let response = call(&router, "resources/read", &format!(r#"{{"uri":"{uri}"}}"#)).await.unwrap();
            assert_eq!(response, format!(r#"{{"contents":[{{"from":"{from}","uri":"{uri}"}}]}}"#));
        }
        assert_eq!(call(&router, "resources/read", r#"{"uri":"none://"}"#).await, Err(-32002));
    }

    #[tokio::test]
    async fn a_directory_is_read_from_the_provider_that_has_it() {
        let providers = [mirror("a", &[], &[], &["skill://x"]), mirror("b", &[], &[], &["skill://y"])];
        let (router, _stop) = start(&providers);
        let read = async |uri: &str| {
            call(&router, "resources/directory/read", &format!(r#"{{"uri":"{uri}"}}"#)).await
        };
        assert!(read("skill://y").await.unwrap().contains(r#""from":"b""#));
        assert_eq!(read("skill://z").await, Err(-32002));
    }

    #[tokio::test]
    async fn a_changed_catalog_is_seen_and_its_new_tool_can_be_called() {
        let provider = mirror("a", &["x"], &[], &[]);
        let (router, _stop) = start(std::slice::from_ref(&provider));
        let mut catalog = router.catalog(Era::Legacy);
        let before = catalog.borrow_and_update().tools.version;
        let next = Catalog { tools: list(ListKind::Tools, &["x", "new"], 2), ..Catalog::default() };
        provider.catalog.send(Arc::new(next)).unwrap();
        catalog.changed().await.unwrap();
        assert!(catalog.borrow().tools.version > before);
        assert!(call(&router, "tools/call", r#"{"name":"new"}"#).await.is_ok());
    }

    #[tokio::test]
    async fn a_tool_whose_output_is_not_an_object_does_not_hide_the_others_from_legacy_clients() {
        let schemas = [r#"{"type":"array"}"#, r#"{"anyOf":[]}"#, r#"{"type":"object"}"#];
        let tools = schemas.iter().enumerate().map(|(name, schema)| {
            let tool =
                format!(r#"{{"name":"{name}","inputSchema":{{"type":"object"}},"outputSchema":{schema}}}"#);
            Item::read(ListKind::Tools, &RawJson::parse(tool).unwrap()).unwrap()
        });
        let provider = mirror("a", &[], &[], &[]);
        let tools = List { version: 1, items: tools.collect() };
        provider.catalog.send_replace(Arc::new(Catalog { tools, ..Catalog::default() }));
        let (router, _stop) = start(std::slice::from_ref(&provider));
        let exposed = |era| {
            let items = router.catalog(era).borrow().tools.items.clone();
            let schema = |item: &Item| {
                let tool = item.raw.to_object().unwrap();
                tool.get("outputSchema").map(|schema| schema.get().to_owned())
            };
            items.iter().map(schema).collect::<Vec<_>>()
        };
        assert_eq!(exposed(Era::Modern), schemas.map(|schema| Some(schema.to_owned())));
        let completed = r#"{"anyOf":[],"type":"object"}"#;
        let expected = [None, Some(completed), Some(schemas[2])];
        assert_eq!(exposed(Era::Legacy), expected.map(|schema| schema.map(ToOwned::to_owned)));
    }

    #[tokio::test]
    async fn an_event_names_the_resource_as_clients_do() {
        let providers = [mirror("a", &[], &["t://same"], &[]), mirror("b", &[], &["t://same"], &[])];
        let (router, _stop) = start(&providers);
        let mut events = router.events();
        providers[1].events.send(Event::ResourceUpdated { uri: "t://same".into() }).unwrap();
        let Event::ResourceUpdated { uri } = events.recv().await.unwrap() else { panic!("another event") };
        assert_eq!(&*uri, "b+t://same");
    }
}
