//! The catalogs of all providers merged into one, with the route back from each name to its provider.
//!
//! Each set of rights has a merge of its own, from which all that it does not allow was left out before.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use serde_json::{Value, json};

use super::listing::Pages;
use super::rewrite::expose_app;
use crate::access::{Decision, Rights, Usable};
use crate::mcp::{
    Catalog, HeaderParam, Item, List, ListKind, NODE_PROVIDER, RawJson, RawObject, RpcError,
    ServerCapabilities, TASKS_EXTENSION, header_params, raw,
};
use crate::telemetry::metrics::Histogram;

/// Filtered merges that are kept of one catalog. Further ones replace one of them.
const VIEWS_MAX: usize = 256;

/// Target of a name: the index of its provider, and the provider's own name.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) kind: ListKind,
    pub(super) provider: usize,
    pub(super) upstream_name: Arc<str>,
    /// The name in the list that clients see.
    pub(super) exposed: Arc<str>,
    /// The parameters of a tool that headers repeat.
    pub(super) header_params: Vec<HeaderParam>,
    /// Times of the tool, found at its first call.
    pub(super) durations: OnceLock<Arc<Histogram>>,
    /// `None` if it is in no list, so that the rights were not asked about it yet.
    pub(super) listed: Option<Listed>,
}

/// What the rights have seen and decided of an entry of a list.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) is_read_only: bool,
    /// Only some arguments are allowed.
    pub(super) is_limited: bool,
}

impl Route {
    /// The route to a name that is not in any list.
    pub(super) fn unlisted(
        kind: ListKind,
        provider: usize,
        upstream_name: &str,
        exposed: &str,
    ) -> Arc<Route> {
        let (upstream_name, exposed) = (upstream_name.into(), exposed.into());
        Arc::new(Route {
            kind,
            provider,
            upstream_name,
            exposed,
            header_params: Vec::new(),
            durations: OnceLock::new(),
            listed: None,
        })
    }
}

/// One provider's part in a merge.
#[derive(Clone)]
pub(super) struct CatalogSource {
    pub(super) name: Arc<str>,
    /// Prefix of its names; `None`: they are shown unchanged.
    pub(super) prefix: Option<Arc<str>>,
    pub(super) catalog: Arc<Catalog>,
}

/// The merged view of one era.
pub(super) struct Merged {
    pub(super) catalog: Arc<Catalog>,
    /// It has only what these allow.
    pub(super) rights: Rights,
    /// The whole catalogs.
    pub(super) sources: Vec<CatalogSource>,
    views: RwLock<HashMap<Rights, Arc<Merged>>>,
    /// By provider: the capabilities it declares.
    pub(super) capabilities: Vec<ServerCapabilities>,
    /// By list, in the order of its kinds.
    routes: [ListRoutes; 4],
    pages: [Pages; 4],
}

impl Merged {
    /// Merges what `rights` allow of `sources`, in their order. Of two entries with the same name, the first is
    /// shown.
    pub(super) fn of(sources: &[CatalogSource], rights: Rights) -> Merged {
        let [tools, prompts, resources, templates] =
            ListKind::ALL.map(|kind| merge_list(sources, kind, &rights));
        let routes = [tools.1, prompts.1, resources.1, templates.1];
        // Those of the node stay, so that a client without rights gets empty lists and is told when they fill.
        let capabilities =
            sources.iter().map(|source| match rights.reach(&source.name) || &*source.name == NODE_PROVIDER {
                true => source.catalog.capabilities.clone(),
                false => ServerCapabilities::default(),
            });
        let capabilities: Vec<_> = capabilities.collect();
        let is_shown = |index: usize| {
            rights.are_all()
                || routes.iter().flat_map(|list| list.exposed.values()).any(|route| route.provider == index)
        };
        let shown =
            sources.iter().enumerate().filter_map(|(index, source)| is_shown(index).then_some(source));
        let catalog = Catalog {
            capabilities: merge_capabilities(&capabilities),
            instructions: merge_instructions(shown),
            tools: tools.0,
            prompts: prompts.0,
            resources: resources.0,
            templates: templates.0,
        };
        let pages = ListKind::ALL.map(|kind| Pages::of(catalog.list(kind)));
        let (catalog, sources) = (Arc::new(catalog), sources.to_vec());
        Merged { catalog, rights, sources, views: RwLock::default(), capabilities, routes, pages }
    }

    /// The part of this whole catalog that `rights` allow.
    pub(super) fn view(self: Arc<Self>, rights: &Rights) -> Arc<Merged> {
        if rights.are_all() {
            return self;
        }
        if let Some(view) = self.views.read().get(rights) {
            return view.clone();
        }
        let (view, mut views) = (Arc::new(Merged::of(&self.sources, rights.clone())), self.views.write());
        if let Some(other) = views.keys().next().filter(|_| views.len() >= VIEWS_MAX).cloned() {
            views.remove(&other);
        }
        views.entry(rights.clone()).or_insert(view).clone()
    }

    /// `route` as rules see it.
    pub(super) fn usable<'a>(&'a self, route: &'a Route) -> Usable<'a> {
        let (upstream, is_read_only) =
            (&self.sources[route.provider].name, route.listed.is_some_and(|it| it.is_read_only));
        Usable { kind: route.kind, upstream, name: &route.upstream_name, is_read_only }
    }

    /// A page of the list `kind`, as `stamp` completes it when the list is new.
    ///
    /// # Errors
    /// -32602 for a cursor that the node did not issue.
    pub(super) fn page(
        &self,
        kind: ListKind,
        cursor: Option<&str>,
        stamp: impl FnOnce(RawJson) -> RawJson,
    ) -> Result<RawJson, RpcError> {
        self.pages[kind as usize].page(kind, self.catalog.list(kind), cursor, stamp)
    }

    /// Target of `name` in the list `kind`. Clients keep names from before an upstream was added or removed.
    /// So beside the names that are shown, an upstream's own name leads to it if no other has the same, and a
    /// name with the usual prefix leads to an upstream that is shown without one.
    pub(super) fn route(&self, kind: ListKind, name: &str) -> Option<&Arc<Route>> {
        let routes = &self.routes[kind as usize];
        let alone =
            || routes.upstream_name.get(name).filter(|all| all.len() == 1).and_then(|all| all.first());
        let with_prefix = || {
            let mut bare = self.sources.iter().enumerate().filter(|(_, source)| source.prefix.is_none());
            bare.find_map(|(provider, source)| {
                let route = routes.exposed.get(&*kind.unprefixed(&source.name, name)?);
                route.filter(|route| route.provider == provider)
            })
        };
        routes.exposed.get(name).or_else(alone).or_else(with_prefix)
    }

    /// Exposed names of entries whose own name is `upstream_name`.
    pub(super) fn exposed_for(&self, kind: ListKind, upstream_name: &str) -> Vec<Arc<str>> {
        let all = self.routes[kind as usize]
            .upstream_name
            .get(upstream_name)
            .map(Vec::as_slice)
            .unwrap_or_default();
        all.iter().map(|route| self.expose(kind, route.provider, &route.upstream_name)).collect()
    }

    /// The name that clients see for `upstream_name` of `provider`; `upstream_name` itself if it is not
    /// listed.
    pub(super) fn expose(&self, kind: ListKind, provider: usize, upstream_name: &Arc<str>) -> Arc<str> {
        let Some(prefix) = &self.sources[provider].prefix else { return upstream_name.clone() };
        let prefixed = kind.prefixed(prefix, upstream_name);
        let route = self.routes[kind as usize].exposed.get(&*prefixed);
        if route.is_some_and(|route| route.provider == provider) {
            prefixed.into()
        } else {
            upstream_name.clone()
        }
    }

    /// Whether the provider in `index` declares tasks, in either era's way.
    pub(super) fn supports_tasks(&self, index: usize) -> bool {
        let Some(ServerCapabilities(capabilities)) = self.capabilities.get(index) else { return false };
        let extensions = capabilities.object("extensions");
        capabilities.get("tasks").is_some()
            || extensions.is_some_and(|members| members.get(TASKS_EXTENSION).is_some())
    }

    /// The templates with their routes.
    pub(super) fn templates(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Route>)> {
        self.routes[ListKind::Templates as usize].exposed.iter()
    }
}

/// Routes back from the names of one list.
#[derive(Default)]
struct ListRoutes {
    /// By the name that clients see.
    exposed: HashMap<Arc<str>, Arc<Route>>,
    /// By the own names of entries that are shown with a prefix.
    upstream_name: HashMap<Arc<str>, Vec<Arc<Route>>>,
}

fn merge_list(sources: &[CatalogSource], kind: ListKind, rights: &Rights) -> (List, ListRoutes) {
    let (mut merged, mut routes) = (List::default(), ListRoutes::default());
    for (provider, source) in sources.iter().enumerate() {
        let list = source.catalog.list(kind);
        merged.version += list.version;
        for item in &list.items {
            let is_read_only = !rights.are_all() && kind == ListKind::Tools && item.has_hint("readOnlyHint");
            let decision =
                rights.decide(Usable { kind, upstream: &source.name, name: &item.key, is_read_only });
            if !decision.shows() {
                continue;
            }
            let exposed = match &source.prefix {
                Some(prefix) => renamed(kind, prefix, item),
                None => item.clone(),
            };
            let route = Arc::new(Route {
                kind,
                provider,
                upstream_name: item.key.clone(),
                exposed: exposed.key.clone(),
                header_params: if kind == ListKind::Tools { header_params(&item.raw) } else { Vec::new() },
                durations: OnceLock::new(),
                listed: Some(Listed { is_read_only, is_limited: matches!(decision, Decision::Limited(_)) }),
            });
            if routes.exposed.contains_key(&exposed.key) {
                continue;
            }
            if source.prefix.is_some() {
                routes.upstream_name.entry(route.upstream_name.clone()).or_default().push(route.clone());
            }
            routes.exposed.insert(exposed.key.clone(), route);
            merged.items.push(exposed);
        }
    }
    (merged, routes)
}

fn renamed(kind: ListKind, provider: &str, item: &Item) -> Item {
    let key: Arc<str> = kind.prefixed(provider, &item.key).into();
    let Ok(mut members) = item.raw.to_object() else { unreachable!("an item is an object") };
    members.set(kind.key(), raw(&*key));
    expose_app(provider, &mut members);
    Item { key, raw: members.to_raw() }
}

/// The union: an object's members are united, `true` wins over `false`.
fn merge_capabilities(all: &[ServerCapabilities]) -> ServerCapabilities {
    let mut united = json!({});
    for (name, value) in all.iter().flat_map(|capabilities| capabilities.0.iter()) {
        if let Ok(value) = serde_json::from_str::<Value>(value.get()) {
            unite(&mut united, json!({ name: value }));
        }
    }
    let mut members = RawObject::new();
    united.as_object().into_iter().flatten().for_each(|(name, value)| members.set(name, raw(value)));
    ServerCapabilities(members)
}

fn unite(old: &mut Value, new: Value) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in new {
                match old.get_mut(&key) {
                    Some(old) => unite(old, value),
                    None => {
                        old.insert(key, value);
                    }
                }
            }
        }
        (old @ Value::Bool(false), Value::Bool(true)) => *old = Value::Bool(true),
        _ => {}
    }
}

fn merge_instructions<'a>(sources: impl Iterator<Item = &'a CatalogSource>) -> Option<Arc<str>> {
    let texts: Vec<_> = sources
        .filter_map(|source| source.catalog.instructions.as_ref().map(|text| (&source.name, text)))
        .collect();
    match texts.as_slice() {
        [] => None,
        [(_, text)] => Some((*text).clone()),
        many => {
            let parts: Vec<_> = many.iter().map(|(name, text)| format!("[{name}]\n{text}")).collect();
            Some(parts.join("\n\n").into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge(sources: &[CatalogSource]) -> Merged {
        Merged::of(sources, Rights::ALL)
    }

    fn source(name: &str, prefix: Option<&str>, tools: &[&str]) -> CatalogSource {
        let items = tools.iter().map(|tool| {
            let json = format!(r#"{{"name":"{tool}","inputSchema":{{}},"x":1.0}}"#);
            Item::read(ListKind::Tools, &RawJson::parse(json).unwrap()).unwrap()
        });
        let tools = List { version: 1, items: items.collect() };
        CatalogSource {
            name: name.into(),
            prefix: prefix.map(Arc::from),
            catalog: Arc::new(Catalog { tools, ..Catalog::default() }),
        }
    }

    #[test]
    fn names_depend_on_the_configuration_alone_and_own_names_lead_to_their_only_owner() {
        let node = source("node", None, &["echo"]);
        let both = [source("a", Some("a"), &["echo", "x"]), source("b", Some("b"), &["x", "y"]), node];
        let merged = merge(&both);
        let names: Vec<&str> = merged.catalog.tools.items.iter().map(|item| &*item.key).collect();
        assert_eq!(names, ["a__echo", "a__x", "b__x", "b__y", "echo"]);
        let to = |name: &str| {
            merged.route(ListKind::Tools, name).map(|to| (to.provider, to.upstream_name.to_string()))
        };
        assert_eq!(to("b__x"), Some((1, "x".to_owned())));
        assert_eq!(to("echo"), Some((2, "echo".to_owned())), "the node's own name wins");
        assert_eq!(to("y"), Some((1, "y".to_owned())));
        assert_eq!(to("x"), None, "it could be either's");
        assert_eq!(merged.exposed_for(ListKind::Tools, "x"), ["a__x".into(), "b__x".into()]);
        assert_eq!(&*merged.expose(ListKind::Tools, 1, &"y".into()), "b__y");
    }

    #[test]
    fn a_name_with_a_prefix_still_works_when_the_upstream_is_the_only_one() {
        let merged = merge(&[source("a", None, &["x"]), source("node", None, &["echo", "x"])]);
        let to = |name: &str| {
            merged.route(ListKind::Tools, name).map(|to| (to.provider, to.upstream_name.to_string()))
        };
        assert_eq!((to("x"), to("a__x")), (Some((0, "x".to_owned())), Some((0, "x".to_owned()))));
        assert_eq!((to("b__x"), to("a__echo")), (None, None));
    }

    #[test]
    fn a_renamed_tool_keeps_its_other_members_raw() {
        let merged = merge(&[source("a", Some("a"), &["x"])]);
        let expected = r#"{"name":"a__x","inputSchema":{"type":"object"},"x":1.0}"#;
        assert_eq!(merged.catalog.tools.items[0].raw.get(), expected);
    }
}
