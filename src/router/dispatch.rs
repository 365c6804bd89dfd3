//! Sends a resolved request to its provider, under the provider's own names, and exposes the result.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use serde_json::json;

use super::merge::Route;
use super::request::RoutedRequest;
use super::resolve::{Resolved, Target};
use super::rewrite::{exposed_uri, with_links};
use super::routes::Routes;
use crate::mcp::{
    CallResult, Caller, Era, ListKind, Method, RawJson, RawObject, Request, Responder, Routing, RpcError,
    Served, add_cache_meta, code, is_tool_error, older, raw,
};
use crate::telemetry::metrics::{Metric, TOOL_ERROR};
use crate::util::clock;

/// Longest wait until all upstreams have accepted a setting (a log level).
const BROADCAST_TIME: Duration = Duration::from_secs(1);
/// Upstreams that are asked at the same time for a resource that none of them lists.
const READS_AT_ONCE: usize = 32;

impl Resolved {
    /// Lets the target serve `request`, which is the one that was resolved.
    ///
    /// # Errors
    /// The provider's own error; -32602 for an unknown tool, prompt or task; the era's "resource not found";
    /// -32601 for an unknown method.
    pub fn serve<'a>(
        &'a self,
        request: &'a Request,
        caller: &'a Caller,
        responder: &'a Responder,
    ) -> Served<'a> {
        Box::pin(async move {
            let (routes, routed) =
                (&self.routes, RoutedRequest { merged: &self.merged, request, caller, responder });
            let result = match &self.target {
                Target::Entry(route) if request.method == Method::Complete => {
                    Box::pin(routes.complete(&routed, route)).await
                }
                Target::Entry(route) => {
                    let result = pin!(routes.forward(&routed, route));
                    if route.kind == ListKind::Tools {
                        routes.timed(&routed, route, result).await
                    } else {
                        result.await
                    }
                }
                Target::Search { uri, by_prefix, others } => {
                    let found = Box::pin(routes.search(&routed, by_prefix.as_deref(), others)).await;
                    found.unwrap_or_else(|| Err(RpcError::resource_not_found(self.era, uri)))
                }
                Target::All => Box::pin(routes.to_all(&routed)).await,
                Target::Task => Box::pin(routes.tasks.serve(&routed)).await,
                Target::Node => Err(RpcError::method_not_found(self.era, &request.method)),
                Target::Refused(text) => {
                    Ok(raw(&json!({ "content": [{ "type": "text", "text": text }], "isError": true })))
                }
                Target::Unknown(error) => Err(RpcError::clone(error)),
            }?;
            Ok(match request.method.ttl_ms() {
                Some(ttl_ms) if self.era == Era::Modern => {
                    let is_for_all = caller.principal.is_anonymous() && self.merged.rights.are_all();
                    add_cache_meta(
                        &if is_for_all { result } else { without_cache_scope(result) },
                        ttl_ms,
                        "private",
                    )
                }
                _ => result,
            })
        })
    }
}

impl Routes {
    /// Counts the time and the failures of a tool.
    async fn timed(
        &self,
        routed: &RoutedRequest<'_>,
        tool: &Route,
        result: impl Future<Output = CallResult>,
    ) -> CallResult {
        let name = &*tool.exposed;
        let started_us = clock::monotonic_us();
        let result = result.await;
        let durations = tool.durations.get_or_init(|| self.metrics.histogram(Metric::ToolDuration, name));
        durations.record(clock::monotonic_us().saturating_sub(started_us));
        let is_error = result.as_ref().is_ok_and(is_tool_error);
        if is_error {
            self.metrics.add_to(Metric::RequestsFailed, TOOL_ERROR, 1);
            routed.request.meta.span.iter().for_each(|span| span.fail(TOOL_ERROR.to_owned()));
        }
        if is_error || result.is_err() {
            self.metrics.add_to(Metric::ToolCallsFailed, name, 1);
        }
        result
    }

    /// The node declares completions for all providers. One that has none completes nothing.
    async fn complete(&self, routed: &RoutedRequest<'_>, route: &Route) -> CallResult {
        if routed.merged.capabilities[route.provider].0.present("completions").is_some() {
            match self.forward(routed, route).await {
                Err(error) if error.code == code::METHOD_NOT_FOUND => {}
                response => return response,
            }
        }
        Ok(raw(&json!({ "completion": { "values": [] } })))
    }

    async fn to_all(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let capability = routed.request.method.capability().unwrap_or_default();
        let offering = self.providers.iter().enumerate().zip(&routed.merged.capabilities);
        let offering = offering.filter(|(_, capabilities)| capabilities.0.get(capability).is_some());
        let told = join_all(offering.map(|((index, provider), _)| async move {
            if let Err(error) = self.call(routed, index, Cow::Borrowed(routed.request)).await {
                let method = &*routed.request.method;
                tracing::debug!(provider = provider.name(), error = ?error.message, method, "refused");
            }
        }));
        // An upstream that hangs gets the level at its next start.
        let _ = tokio::time::timeout(BROADCAST_TIME, told).await;
        Ok(RawObject::new().to_raw())
    }

    /// The first response about a resource that is not "not found".
    async fn search(
        &self,
        routed: &RoutedRequest<'_>,
        by_prefix: Option<&Route>,
        others: &[Arc<Route>],
    ) -> Option<CallResult> {
        if let Some(route) = by_prefix {
            match self.forward(routed, route).await {
                Err(error) if is_not_found(&error) => {}
                response => return Some(response),
            }
        }
        let mut calls: Vec<Served<'_>> = Vec::new();
        for route in others {
            calls.push(Box::pin(self.forward(routed, route)));
        }
        // A read goes to all at the same time, so that one that hangs delays no other. A subscription goes to
        // one after the other, because it must not remain at the wrong provider.
        let at_once = if routed.request.method == Method::ResourcesRead { READS_AT_ONCE } else { 1 };
        let mut responses = futures_util::stream::iter(calls).buffer_unordered(at_once);
        let mut failure = None;
        while let Some(response) = responses.next().await {
            match response {
                Err(error) if is_not_found(&error) => {}
                Err(error) => failure = failure.or(Some(Err(error))),
                response => return Some(response),
            }
        }
        failure
    }

    /// Sends the request with the name that `route` has at its provider.
    async fn forward(&self, routed: &RoutedRequest<'_>, route: &Route) -> CallResult {
        let (mut request, member) = (Cow::Borrowed(routed.request), route.kind.request_member());
        let sent = routed.request.params.text(member);
        if routed.request.method.routing() == Routing::Reference {
            let mut reference = routed.request.params.object("ref").unwrap_or_default();
            reference.set(member, raw(&*route.upstream_name));
            request.to_mut().params.set("ref", reference.to_raw());
        } else if sent.as_deref() != Some(&route.upstream_name) {
            request.to_mut().params.set(member, raw(&*route.upstream_name));
        }
        let result = self.call(routed, route.provider, request).await?;
        let Some(sent) = sent.filter(|_| routed.request.method == Method::ResourcesRead) else {
            return Ok(result);
        };
        let prefix = self.providers[route.provider].prefix();
        let usual = prefix.map_or_else(
            || route.upstream_name.to_string(),
            |prefix| exposed_uri(prefix, &route.upstream_name),
        );
        Ok(if usual == sent { result } else { expose_contents(&result, &usual, &sent) })
    }

    async fn call(
        &self,
        routed: &RoutedRequest<'_>,
        index: usize,
        mut request: Cow<'_, Request>,
    ) -> CallResult {
        self.tasks.open_related(routed.caller, index, &mut request)?;
        let result = self.providers[index].serve(&request, routed.caller, routed.responder).await?;
        let result = older::fit(routed.caller.version, with_links(self.providers[index].prefix(), result));
        Ok(self.tasks.expose(routed, index, result))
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

/// An upstream calls a result public without knowing that the node shows it only to some clients.
fn without_cache_scope(result: RawJson) -> RawJson {
    let members = result.to_object().ok();
    members.and_then(|mut members| members.remove("cacheScope").map(|_| members.to_raw())).unwrap_or(result)
}

fn is_not_found(error: &RpcError) -> bool {
    [code::RESOURCE_NOT_FOUND_LEGACY, code::INVALID_PARAMS, code::METHOD_NOT_FOUND].contains(&error.code)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::sync::{broadcast, watch};
    use tokio_util::sync::CancellationToken;

    use super::super::{Router, TaskKey};
    use super::*;
    use crate::mcp::{Catalog, Event, Item, LEGACY_LATEST, List, Message, Notification, Provider, parse};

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
            principal: crate::auth::Principal::ANONYMOUS,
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
        let response = router
            .routes()
            .resolve(&crate::access::Rights::ALL, caller().era(), Some(&request))
            .serve(&request, &caller(), &responder)
            .await;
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
        let refused = router.routes().resolve(&crate::access::Rights::ALL, Era::Legacy, None).page(
            ListKind::Tools,
            &cursor,
            |result| result,
        );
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
        let Event::UpstreamResourceUpdated { uri, .. } = events.recv().await.unwrap() else {
            panic!("another event")
        };
        assert_eq!(&*uri, "b+t://same");
    }
}
