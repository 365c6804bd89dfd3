//! Name resolution: from the tool name, prompt name, URI or reference in a request to its provider.

use std::pin::pin;

use futures_util::StreamExt;

use super::dispatch::Routes;
use super::merge::{Merged, Route};
use super::names::prefixed;
use super::request::RoutedRequest;
use super::rewrite::exposed_uri;
use crate::mcp::{CallResult, ListKind, Method, RpcError, Served, code, raw};

/// Upstreams that are asked at the same time for a resource that none of them lists.
const READS_AT_ONCE: usize = 32;

impl Routes {
    /// Resolves the name of a tool or prompt, and forwards the request to its provider.
    pub(super) async fn resolve_name(&self, routed: &RoutedRequest<'_>, kind: ListKind) -> CallResult {
        let name = routed.request.params.required("name")?;
        if let Some(route) = routed.merged.route(kind, &name) {
            let result = pin!(self.forward(routed, route, "name", &name));
            return if kind == ListKind::Tools { self.timed(route, result).await } else { result.await };
        }
        // An upstream that has not listed its tools yet returns its own state.
        let not_listed = || self.providers.iter().enumerate().filter(|(_, provider)| !provider.is_listed());
        for (index, provider) in not_listed() {
            let upstream_name =
                provider.prefix().and_then(|prefix| name.strip_prefix(&prefixed(kind, prefix, "")));
            if let Some(upstream_name) = upstream_name {
                let route = Route::unlisted(index, upstream_name);
                return self.forward(routed, &route, "name", &name).await;
            }
        }
        let noun = kind.noun();
        if let Some((_, provider)) = not_listed().next() {
            let upstream = provider.name();
            let text = format!(
                "unknown {noun} {name:?}; upstream {upstream:?} may have it, but is still starting or down \
                 (erlmcp-node upstream list)"
            );
            let data = serde_json::json!({ "upstream": upstream, "mayHaveRun": false });
            return Err(RpcError::internal(text).with_data(&data));
        }
        Err(match routed.merged.exposed_for(kind, &name).as_slice() {
            [] => RpcError::invalid_params(format!("unknown {noun} {name:?}")),
            all => RpcError::invalid_params(format!(
                "{noun} {name:?} exists at several upstreams; use one of: {}",
                all.join(", ")
            )),
        })
    }

    /// First by the list, then by the templates, then by asking the providers that have resources, because
    /// they may have unlisted ones.
    pub(super) async fn resolve_uri(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let uri = routed.request.params.required("uri")?;
        if let Some(route) = routed.merged.route(ListKind::Resources, &uri) {
            return self.forward(routed, route, "uri", &uri).await;
        }
        if let Some(route) = self.by_template(routed.merged, &uri) {
            return self.forward(routed, &route, "uri", &uri).await;
        }
        // An unlisted one from a result. Another provider may have URIs that begin like this.
        if let Some(route) = self.by_prefix(&uri) {
            match self.forward(routed, &route, "uri", &uri).await {
                Err(error) if is_not_found(&error) => {}
                response => return response,
            }
        }
        let capabilities =
            |provider: &usize| routed.merged.capabilities[*provider].0.get("resources").is_some();
        let offering: Vec<usize> = (0..routed.merged.capabilities.len()).filter(capabilities).collect();
        let mut calls: Vec<Served<'_>> = Vec::new();
        for provider in offering {
            calls.push(Box::pin(self.unlisted(routed, provider, &uri)));
        }
        // A read goes to all at the same time, so that one that hangs delays no other. A subscription goes to
        // one after the other, because it must not remain at the wrong provider.
        let at_once = if routed.request.method == Method::ResourcesRead { READS_AT_ONCE } else { 1 };
        let mut responses = futures_util::stream::iter(calls).buffer_unordered(at_once);
        let mut failure = None;
        while let Some(response) = responses.next().await {
            match response {
                Err(error) if is_not_found(&error) => {}
                Err(error) => failure = failure.or(Some(error)),
                response => return response,
            }
        }
        Err(failure.unwrap_or_else(|| RpcError::resource_not_found(routed.caller.era(), &uri)))
    }

    async fn unlisted(&self, routed: &RoutedRequest<'_>, provider: usize, uri: &str) -> CallResult {
        self.forward(routed, &Route::unlisted(provider, uri), "uri", uri).await
    }

    /// The provider whose prefix `uri` has.
    fn by_prefix(&self, uri: &str) -> Option<Route> {
        self.providers.iter().enumerate().find_map(|(index, provider)| {
            let upstream_name = uri.strip_prefix(&exposed_uri(provider.prefix()?, ""))?;
            Some(Route::unlisted(index, upstream_name))
        })
    }

    /// The template whose literal ends match `uri`; the longest start wins.
    fn by_template(&self, merged: &Merged, uri: &str) -> Option<Route> {
        let fits = merged.templates().filter_map(|(template, route)| {
            let (start, _) = template.split_once('{')?;
            let (_, end) = template.rsplit_once('}')?;
            let fits = uri.len() >= start.len() + end.len() && uri.starts_with(start) && uri.ends_with(end);
            fits.then_some((start.len(), template, route))
        });
        let (_, template, route) = fits.max_by_key(|(start, template, _)| (*start, (*template).clone()))?;
        let prefix = self.providers[route.provider].prefix();
        let prefix = prefix.map(|prefix| prefixed(ListKind::Templates, prefix, "")).unwrap_or_default();
        let is_prefixed = **template != *route.upstream_name && uri.starts_with(&prefix);
        let upstream_name = if is_prefixed { &uri[prefix.len()..] } else { uri };
        Some(Route::unlisted(route.provider, upstream_name))
    }

    pub(super) async fn resolve_reference(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let reference = routed.request.params.object("ref");
        let reference =
            reference.ok_or_else(|| RpcError::invalid_params("params.ref is missing or not an object"))?;
        let (kind, member) = match reference.text("type").as_deref() {
            Some("ref/prompt") => (ListKind::Prompts, "name"),
            Some("ref/resource") => (ListKind::Templates, "uri"),
            _ => return Err(RpcError::invalid_params("params.ref.type must be ref/prompt or ref/resource")),
        };
        let name = reference.required(member)?;
        let route =
            routed.merged.route(kind, &name).or_else(|| routed.merged.route(ListKind::Resources, &name));
        let Some(route) = route else {
            return Err(RpcError::invalid_params(format!("params.ref names an unknown {member} {name:?}")));
        };
        let mut renamed = reference.clone();
        renamed.set(member, raw(&*route.upstream_name));
        let mut request = routed.request.clone();
        request.params.set("ref", renamed.to_raw());
        self.call(routed, route.provider, &request).await
    }
}

fn is_not_found(error: &RpcError) -> bool {
    [code::RESOURCE_NOT_FOUND_LEGACY, code::INVALID_PARAMS, code::METHOD_NOT_FOUND].contains(&error.code)
}
