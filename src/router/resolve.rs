//! Name resolution: from the tool name, prompt name, URI or reference in a request to its upstream and the
//! name there. It happens once for each request; everything that decides about the request uses the result.

use std::sync::Arc;

use super::merge::{Merged, Route};
use super::routes::Routes;
use crate::access::Rights;
use crate::mcp::{
    Caller, Catalog, Era, HeaderParam, ListKind, Method, Notification, RawJson, RawObject, Request,
    ResolvedName, Routing, RpcError, uri,
};

/// The target of one message, with the routes and the lists in which it was found.
pub struct Resolved {
    pub(super) routes: Arc<Routes>,
    pub(super) merged: Arc<Merged>,
    pub(super) era: Era,
    pub(super) target: Target,
}

/// Who serves a message.
pub(super) enum Target {
    /// The node itself.
    Node,
    /// Every provider with the capability.
    All,
    /// The provider that the sealed id of a task names, or all that have tasks.
    Task,
    /// The provider of this entry.
    Entry(Arc<Route>),
    /// One of the providers that may have an unlisted resource: the one with its prefix, then the others.
    Search { uri: Arc<str>, by_prefix: Option<Arc<Route>>, others: Vec<Arc<Route>> },
    /// Nobody; the client gets a result of its tool with this error text.
    Refused(String),
    /// Nobody; the client gets this error.
    Unknown(Box<RpcError>),
}

impl Routes {
    /// Finds the target of `request` in what `rights` allow of the lists as they are now, or the node for
    /// another message.
    #[must_use]
    pub fn resolve(self: Arc<Self>, rights: &Rights, era: Era, request: Option<&Request>) -> Resolved {
        let merged = self.merged(era).view(rights);
        let target = request.map_or(Ok(Target::Node), |request| self.target(&merged, request));
        let target = target.unwrap_or_else(|error| Target::Unknown(Box::new(error)));
        Resolved { routes: self, merged, era, target }
    }

    /// Whether `request` has to wait for [`Routes::started`], because an upstream that starts may change its
    /// response. Many clients ask for lists, and for what the node says of itself, only once.
    #[must_use]
    pub fn must_wait(&self, rights: &Rights, era: Era, request: &Request) -> bool {
        if self.has_started(era) {
            return false;
        }
        let (method, merged) = (&request.method, self.merged(era).view(rights));
        matches!(method.routing(), Routing::List(_))
            || matches!(method, Method::Initialize | Method::Discover)
            || !self.target(&merged, request).is_ok_and(|target| is_listed(&merged, &target))
    }

    fn target(&self, merged: &Merged, request: &Request) -> Result<Target, RpcError> {
        let params = &request.params;
        Ok(match request.method.routing() {
            Routing::Edge | Routing::List(_) => Target::Node,
            Routing::All => Target::All,
            Routing::Task => Target::Task,
            Routing::Name(kind) => Target::Entry(self.by_name(merged, kind, &params.required("name")?)?),
            Routing::Uri => self.by_uri(merged, &params.required("uri")?),
            Routing::Reference => Target::Entry(by_reference(merged, params)?),
        })
    }

    fn by_name(&self, merged: &Merged, kind: ListKind, name: &str) -> Result<Arc<Route>, RpcError> {
        if let Some(route) = merged.route(kind, name) {
            return Ok(route.clone());
        }
        // An upstream that has not listed its tools yet returns its own state.
        let reached =
            || self.providers.iter().enumerate().filter(|(_, provider)| merged.rights.reach(provider.name()));
        let not_listed = || reached().filter(|(_, provider)| !provider.is_listed());
        for (index, provider) in not_listed() {
            if let Some(own) = provider.prefix().and_then(|prefix| kind.unprefixed(prefix, name)) {
                return Ok(Route::unlisted(kind, index, &own, name));
            }
        }
        let unknown = unknown(kind, name);
        if let Some((_, provider)) = not_listed().next() {
            let (unknown, upstream) = (unknown.message, provider.name());
            let text = format!(
                "{unknown}; upstream {upstream:?} may have it, but is still starting or down (erlmcp-node \
                 upstream list)"
            );
            let data = serde_json::json!({ "upstream": upstream, "mayHaveRun": false });
            return Err(RpcError::internal(text).with_data(&data));
        }
        Err(match merged.exposed_for(kind, name).as_slice() {
            [] => unknown,
            all => RpcError::invalid_params(format!(
                "{} {name:?} exists at several upstreams; use one of: {}",
                kind.noun(),
                all.join(", ")
            )),
        })
    }

    /// First by the list, then by the templates. Otherwise any provider with resources may have it.
    fn by_uri(&self, merged: &Merged, uri: &str) -> Target {
        let kind = ListKind::Resources;
        let is_marked = uri::is_marked(uri);
        let by_template = || (!is_marked).then(|| self.by_template(merged, uri)).flatten();
        if let Some(route) = merged.route(kind, uri).cloned().or_else(by_template) {
            return Target::Entry(route);
        }
        // An unlisted one from a result. Another provider may have URIs that begin like this.
        let by_prefix = self.providers.iter().enumerate().find_map(|(index, provider)| {
            let prefix = provider.prefix().filter(|_| merged.rights.reach(provider.name()))?;
            Some(Route::unlisted(kind, index, &kind.unprefixed(prefix, uri)?, uri))
        });
        if let Some(route) = by_prefix.clone().filter(|_| is_marked) {
            return Target::Entry(route);
        }
        let by_prefix = by_prefix.or_else(|| by_own_template(merged, uri).filter(|_| !is_marked));
        let offering =
            merged.capabilities.iter().enumerate().filter(|(_, has)| has.0.get("resources").is_some());
        // The only upstream has no prefix, and may be another gateway.
        let offering = offering.filter(|(index, _)| !is_marked || self.providers[*index].prefix().is_none());
        let is_asked =
            |index| by_prefix.as_ref().is_some_and(|it| it.provider == index && *it.upstream_name == *uri);
        let others = offering.filter(|(index, _)| !is_asked(*index));
        let others = others.map(|(index, _)| Route::unlisted(kind, index, uri, uri)).collect();
        Target::Search { uri: uri.into(), by_prefix, others }
    }

    /// The template whose literal ends match `uri`; the longest start wins.
    fn by_template(&self, merged: &Merged, uri: &str) -> Option<Arc<Route>> {
        let fits =
            merged.templates().filter_map(|(template, route)| Some((fit(template, uri)?, template, route)));
        let (_, _, route) = fits.max_by_key(|(start, template, _)| (*start, (*template).clone()))?;
        let kind = ListKind::Resources;
        let own = self.providers[route.provider].prefix().and_then(|prefix| kind.unprefixed(prefix, uri));
        Some(Route::unlisted(kind, route.provider, own.as_deref().unwrap_or(uri), uri))
    }
}

/// Bytes before the first variable of `template`, if its literal ends match `uri`.
fn fit(template: &str, uri: &str) -> Option<usize> {
    let ((start, _), (_, end)) = (template.split_once('{')?, template.rsplit_once('}')?);
    (uri.len() >= start.len() + end.len() && uri.starts_with(start) && uri.ends_with(end))
        .then_some(start.len())
}

/// The route of a `uri` without a prefix, if the templates of only one provider match it.
fn by_own_template(merged: &Merged, uri: &str) -> Option<Arc<Route>> {
    let matching =
        merged.templates().filter(|(_, route)| fit(&route.upstream_name, uri).is_some_and(|start| start > 0));
    let mut providers = matching.map(|(_, route)| route.provider);
    let first = providers.next()?;
    providers.all(|other| other == first).then(|| Route::unlisted(ListKind::Resources, first, uri, uri))
}

fn by_reference(merged: &Merged, params: &RawObject) -> Result<Arc<Route>, RpcError> {
    let reference = params.object("ref");
    let reference =
        reference.ok_or_else(|| RpcError::invalid_params("params.ref is missing or not an object"))?;
    let kind = match reference.text("type").as_deref() {
        Some("ref/prompt") => ListKind::Prompts,
        Some("ref/resource") => ListKind::Templates,
        _ => return Err(RpcError::invalid_params("params.ref.type must be ref/prompt or ref/resource")),
    };
    let member = kind.request_member();
    let name = reference.required(member)?;
    let resource = || merged.route(ListKind::Resources, &name).filter(|_| kind == ListKind::Templates);
    let route = merged.route(kind, &name).or_else(resource).cloned();
    route.ok_or_else(|| RpcError::invalid_params(format!("params.ref names an unknown {member} {name:?}")))
}

/// Whether the lists have `target`, or it needs none.
fn is_listed(merged: &Merged, target: &Target) -> bool {
    match target {
        Target::Node | Target::All | Target::Task => true,
        Target::Entry(route) => merged.route(route.kind, &route.exposed).is_some(),
        Target::Search { .. } | Target::Refused(_) | Target::Unknown(_) => false,
    }
}

fn unknown(kind: ListKind, name: &str) -> RpcError {
    RpcError::invalid_params(format!("unknown {} {name:?}", kind.noun()))
}

impl Resolved {
    /// The merged catalog, names as clients see them.
    #[must_use]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.merged.catalog
    }

    /// The routes in which it was resolved.
    #[must_use]
    pub fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// The tool, prompt or resource, and the name that clients see for it; `None` unless it is exactly one.
    #[must_use]
    pub fn name(&self) -> Option<(ResolvedName<'_>, &str)> {
        let Target::Entry(route) = &self.target else { return None };
        let provider = &self.routes.providers[route.provider];
        let (upstream, prefix) = (provider.name(), provider.prefix());
        Some((
            ResolvedName { kind: route.kind, upstream, prefix, name: &route.upstream_name },
            &route.exposed,
        ))
    }

    /// The URI of the resource, also if its upstream is not known yet.
    #[must_use]
    pub fn uri(&self) -> Option<&str> {
        match &self.target {
            Target::Entry(route) if route.kind == ListKind::Resources => Some(&route.exposed),
            Target::Search { uri, .. } => Some(uri),
            _ => None,
        }
    }

    /// The parameters of the tool that modern clients repeat in headers.
    #[must_use]
    pub fn header_params(&self) -> &[HeaderParam] {
        if let Target::Entry(route) = &self.target { &route.header_params } else { &[] }
    }

    /// Whether `request` continues a call that is suspended at its provider, and so begins no new one.
    #[must_use]
    pub fn resumes(&self, request: &Request) -> bool {
        matches!(&self.target, Target::Entry(route) if self.routes.providers[route.provider].resumes(request))
    }

    /// Drops each target that its provider hides, or that is in no list and not allowed by the rights. For the
    /// client it then does not exist.
    pub fn drop_hidden(&mut self) {
        let (providers, merged) = (&self.routes.providers, &self.merged);
        let is_hidden = |route: &Arc<Route>| {
            providers[route.provider].hides(route.kind, &route.upstream_name)
                || route.listed.is_none() && !merged.rights.decide(merged.usable(route)).shows()
        };
        match &mut self.target {
            Target::Entry(route) if is_hidden(route) => {
                self.target = Target::Unknown(Box::new(match route.kind {
                    ListKind::Resources => RpcError::resource_not_found(self.era, &route.exposed),
                    kind => unknown(kind, &route.exposed),
                }));
            }
            Target::Search { by_prefix, others, .. } => {
                // A URI that its own upstream hides goes to no other either.
                let is_denied = by_prefix.take_if(|route| is_hidden(route)).is_some();
                others.retain(|route| !is_denied && !is_hidden(route));
            }
            _ => {}
        }
    }

    /// Refuses the call `request` if the rights allow its tool only with other arguments.
    ///
    /// # Errors
    /// -32602 if two JSON readers could find different arguments.
    pub fn check_arguments(&mut self, request: &Request) -> Result<(), RpcError> {
        if let Target::Entry(route) = &self.target
            && route.kind == ListKind::Tools
            && route.listed.is_none_or(|listed| listed.is_limited)
            && let Some(text) =
                self.merged.rights.refusal_of_arguments(self.merged.usable(route), &request.params)?
        {
            self.target = Target::Refused(text);
        }
        Ok(())
    }

    /// The indexes of the providers that may be asked for the resource.
    #[must_use]
    pub fn providers(&self) -> Vec<usize> {
        match &self.target {
            Target::Entry(route) => vec![route.provider],
            Target::Search { by_prefix, others, .. } => {
                by_prefix.iter().chain(others).map(|it| it.provider).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Forwards a client's notification to every provider that the rights reach.
    pub fn notify(&self, notification: &Notification, caller: &Caller) {
        self.routes.notify(notification, caller, &self.merged.rights);
    }

    /// The requested page of the list `kind`, completed by `stamp` if the list is new.
    ///
    /// # Errors
    /// -32602 for a cursor that the node did not issue.
    pub fn page(
        &self,
        kind: ListKind,
        params: &RawObject,
        stamp: impl FnOnce(RawJson) -> RawJson,
    ) -> Result<RawJson, RpcError> {
        let cursor = params.read::<String>("cursor");
        let cursor = cursor.map_err(|error| RpcError::invalid_params(format!("cursor: {error}")))?;
        self.merged.page(kind, cursor.as_deref(), stamp)
    }
}
