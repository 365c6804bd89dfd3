//! Catalog of a provider, as one whole value: readers watch the newest, so a missed change cannot matter.

use std::sync::Arc;

use super::scan::scan;
use super::{Era, Method, RawJson, RawObject, entry, uri};

/// Deepest nesting of an entry. Clients in Rust reject a whole list beyond 128 levels.
const ENTRY_DEPTH_MAX: usize = 120;
/// Between the prefix of an upstream and the name of its tool or prompt.
const SEPARATOR: &str = "__";

/// The four lists of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListKind {
    /// `tools/list`, keyed by `name`.
    Tools,
    /// `prompts/list`, keyed by `name`.
    Prompts,
    /// `resources/list`, keyed by `uri`.
    Resources,
    /// `resources/templates/list`, keyed by `uriTemplate`.
    Templates,
}

/// One entry of a list: its key and its complete raw text.
#[derive(Clone, Debug)]
pub struct Item {
    /// `name`, `uri` or `uriTemplate`.
    pub key: Arc<str>,
    /// The whole object, as the provider wrote it where that fits.
    pub raw: RawJson,
}

impl Item {
    /// An entry of the list `kind` that every client takes; `None` if `value` cannot be one.
    #[must_use]
    pub fn read(kind: ListKind, value: &RawJson) -> Option<Item> {
        Item::check(kind, value).ok()
    }

    /// An entry of the list `kind` that every client takes: as the provider wrote it, or mended where a
    /// client would refuse the whole list for it.
    ///
    /// # Errors
    /// One line that names the entry and the member for which `value` cannot be one.
    pub fn check(kind: ListKind, value: &RawJson) -> Result<Item, String> {
        let noun = kind.noun();
        let mut members = value.to_object().map_err(|error| format!("{noun}: {error}"))?;
        let key = members.text(kind.key()).map(String::from);
        let named = || key.as_ref().map_or_else(|| noun.to_owned(), |key| format!("{noun} {key:?}"));
        if scan(value.get(), ENTRY_DEPTH_MAX, |scanner| scanner.value()).is_err() {
            return Err(format!("{}: it is nested deeper than {ENTRY_DEPTH_MAX} levels", named()));
        }
        let is_mended = entry::mend(kind, &mut members).map_err(|reason| format!("{}: {reason}", named()))?;
        let raw = if is_mended { members.to_raw() } else { value.to_owned() };
        let key = key.ok_or_else(|| format!("{noun}: {} is missing", kind.key()))?;
        Ok(Item { key: key.into(), raw })
    }
}

impl Item {
    /// Whether this tool has the annotation `hint`, such as `readOnlyHint`, with the value true.
    #[must_use]
    pub fn has_hint(&self, hint: &str) -> bool {
        let hints = self.raw.to_object().ok().and_then(|tool| tool.object("annotations"));
        hints.is_some_and(|hints| matches!(hints.read(hint), Ok(Some(true))))
    }

    /// This tool as clients of `era` take it; `None` if it is so already.
    fn for_era(&self, era: Era) -> Option<Item> {
        // Most have no such member, and need not be read.
        let member = if era == Era::Legacy { "outputSchema" } else { "execution" };
        if !self.raw.get().contains(member) {
            return None;
        }
        let mut members = self.raw.to_object().ok()?;
        let is_mended = match era {
            Era::Legacy => entry::mend_for_legacy(&mut members),
            Era::Modern => members.remove(member).is_some(),
        };
        is_mended.then(|| Item { key: self.key.clone(), raw: members.to_raw() })
    }
}

impl ListKind {
    /// The member of a request that names an entry.
    #[must_use]
    pub fn request_member(self) -> &'static str {
        match self {
            ListKind::Tools | ListKind::Prompts => "name",
            ListKind::Resources | ListKind::Templates => "uri",
        }
    }

    /// The name that clients see for an entry of an upstream with `prefix`: `<prefix>__<name>`, or a [`uri`] with
    /// its tag. The prefix depends only on the configuration, so it is the same on every node and at any time,
    /// whatever upstreams are available.
    #[must_use]
    pub fn prefixed(self, prefix: &str, upstream_name: &str) -> String {
        match self.has_uris() {
            true => uri::exposed(prefix, upstream_name),
            false => [prefix, SEPARATOR, upstream_name].concat(),
        }
    }

    /// The reverse of [`ListKind::prefixed`]; `None` unless `name` has this `prefix`.
    #[must_use]
    pub fn unprefixed(self, prefix: &str, name: &str) -> Option<String> {
        match self.has_uris() {
            true => uri::own(prefix, name),
            false => name.strip_prefix(prefix)?.strip_prefix(SEPARATOR).map(str::to_owned),
        }
    }

    /// Text between the prefix of an upstream and its own name, in a pattern.
    pub(super) fn separator(self) -> &'static str {
        if self.has_uris() { "+" } else { SEPARATOR }
    }

    pub(super) fn has_uris(self) -> bool {
        matches!(self, ListKind::Resources | ListKind::Templates)
    }

    /// Every list, in the order of catalogs.
    pub const ALL: [ListKind; 4] =
        [ListKind::Tools, ListKind::Prompts, ListKind::Resources, ListKind::Templates];

    /// Name of an entry in error messages.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            ListKind::Tools => "tool",
            ListKind::Prompts => "prompt",
            ListKind::Resources => "resource",
            ListKind::Templates => "resource template",
        }
    }

    /// The member that names an entry.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            ListKind::Tools | ListKind::Prompts => "name",
            ListKind::Resources => "uri",
            ListKind::Templates => "uriTemplate",
        }
    }

    /// The member of the list's result that holds the entries.
    #[must_use]
    pub fn member(self) -> &'static str {
        match self {
            ListKind::Templates => "resourceTemplates",
            _ => self.capability(),
        }
    }

    /// The capability that offers it; templates share that of resources.
    #[must_use]
    pub const fn capability(self) -> &'static str {
        match self {
            ListKind::Tools => "tools",
            ListKind::Prompts => "prompts",
            ListKind::Resources | ListKind::Templates => "resources",
        }
    }

    /// The method that lists the entries.
    #[must_use]
    pub fn method(self) -> Method {
        match self {
            ListKind::Tools => Method::ToolsList,
            ListKind::Prompts => Method::PromptsList,
            ListKind::Resources => Method::ResourcesList,
            ListKind::Templates => Method::TemplatesList,
        }
    }

    /// The notification that it changed; templates share that of resources.
    #[must_use]
    pub fn changed_method(self) -> Method {
        match self {
            ListKind::Tools => Method::ToolsChanged,
            ListKind::Prompts => Method::PromptsChanged,
            ListKind::Resources | ListKind::Templates => Method::ResourcesChanged,
        }
    }

    /// The member of a listener's filter for changes of the list; templates use that of resources.
    #[must_use]
    pub fn filter(self) -> &'static str {
        match self {
            ListKind::Tools => "toolsListChanged",
            ListKind::Prompts => "promptsListChanged",
            ListKind::Resources | ListKind::Templates => "resourcesListChanged",
        }
    }
}

/// A list with a version that grows when its entries change.
#[derive(Clone, Debug, Default)]
pub struct List {
    /// Grows by at least one with each change for which listeners are notified.
    pub version: u64,
    /// The entries in their fixed order.
    pub items: Vec<Item>,
}

impl List {
    /// Whether `other` has the same entries.
    #[must_use]
    pub fn is_alike(&self, other: &List) -> bool {
        let is_same = |(a, b): (&Item, &Item)| a.key == b.key && a.raw.get() == b.raw.get();
        self.items.len() == other.items.len() && self.items.iter().zip(&other.items).all(is_same)
    }
}

/// Server capabilities of a provider: the object of `initialize` / `server/discover`, raw, a level deep.
#[derive(Clone, Debug, Default)]
pub struct ServerCapabilities(pub RawObject);

/// Everything that a provider offers in one era.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Capabilities, e.g. `tools`, `prompts`, `completions`.
    pub capabilities: ServerCapabilities,
    /// Text for the model on how to use the server, if any.
    pub instructions: Option<Arc<str>>,
    /// The tools.
    pub tools: List,
    /// The prompts.
    pub prompts: List,
    /// The concrete resources.
    pub resources: List,
    /// The resource templates.
    pub templates: List,
}

impl Catalog {
    /// Converts `catalog` for clients of `era`, if a provider offers the same in both.
    pub fn fit(catalog: &mut Arc<Catalog>, era: Era) {
        let tools = catalog.tools.items.iter().enumerate();
        let mended: Vec<_> = tools.filter_map(|(at, tool)| Some((at, tool.for_era(era)?))).collect();
        if !mended.is_empty() {
            let items = &mut Arc::make_mut(catalog).tools.items;
            mended.into_iter().for_each(|(at, tool)| items[at] = tool);
        }
    }

    /// The list `kind`, to change it.
    pub fn list_mut(&mut self, kind: ListKind) -> &mut List {
        match kind {
            ListKind::Tools => &mut self.tools,
            ListKind::Prompts => &mut self.prompts,
            ListKind::Resources => &mut self.resources,
            ListKind::Templates => &mut self.templates,
        }
    }

    /// The list `kind`.
    #[must_use]
    pub fn list(&self, kind: ListKind) -> &List {
        match kind {
            ListKind::Tools => &self.tools,
            ListKind::Prompts => &self.prompts,
            ListKind::Resources => &self.resources,
            ListKind::Templates => &self.templates,
        }
    }
}
