//! The catalogs of one upstream, one for each era, as whole values that readers watch.
//!
//! The version of a list grows if its entries differ; then clients are notified. The lists of an upstream
//! that is not available stay; calls return its state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::watch;

use crate::mcp::{
    Catalog, Era, Item, List, ListKind, RawJson, RawObject, ServerCapabilities, TASKS_EXTENSION,
};
use crate::upstream::failure::Failure;

/// Entries of the four lists, in the order of [`ListKind::ALL`].
pub(in crate::upstream) type Lists = [Vec<Item>; 4];

/// Self-description of an upstream in its handshake.
#[derive(Clone, Debug, Default)]
pub(in crate::upstream) struct ServerDescription {
    /// Its capabilities.
    pub(in crate::upstream) capabilities: RawObject,
    /// Its instructions.
    pub(in crate::upstream) instructions: Option<Arc<str>>,
}

impl ServerDescription {
    /// Reads the result of `initialize` or `server/discover`.
    pub(in crate::upstream) fn read(result: &RawJson) -> Result<ServerDescription, Failure> {
        let invalid = |error: serde_json::Error| Failure::invalid(format!("capabilities: {error}"));
        let members = result.to_object().map_err(invalid)?;
        let capabilities = match members.get("capabilities") {
            Some(value) => value.to_object().map_err(invalid)?,
            None => RawObject::new(),
        };
        Ok(ServerDescription { capabilities, instructions: members.text("instructions").map(Arc::from) })
    }

    /// The part that works across the eras: each has tasks of its own kind.
    fn without_tasks(&self) -> ServerDescription {
        let mut capabilities = self.capabilities.clone();
        capabilities.remove("tasks");
        if let Ok(Some(mut extensions)) = capabilities.read::<RawObject>("extensions") {
            extensions.remove(TASKS_EXTENSION);
            capabilities.set("extensions", extensions.to_raw());
        }
        ServerDescription { capabilities, instructions: self.instructions.clone() }
    }

    /// Whether the capability `name` is declared.
    pub(in crate::upstream) fn has_capability(&self, name: &str) -> bool {
        self.capabilities.get(name).is_some_and(|value| value.get() != "null")
    }
}

const UNKNOWN: u8 = 0;
const SPOKEN: u8 = 1;
const UNSPOKEN: u8 = 2;

#[derive(Default)]
struct CatalogCell {
    sender: watch::Sender<Arc<Catalog>>,
    spoken: AtomicU8,
}

/// Both catalogs: empty, and their eras `UNKNOWN`, until the probe.
#[derive(Default)]
pub(in crate::upstream) struct CatalogStore {
    legacy: CatalogCell,
    modern: CatalogCell,
}

impl CatalogStore {
    fn cell(&self, era: Era) -> &CatalogCell {
        match era {
            Era::Legacy => &self.legacy,
            Era::Modern => &self.modern,
        }
    }

    /// The catalog for clients of `era`: empty until the first start.
    pub(in crate::upstream) fn watch(&self, era: Era) -> watch::Receiver<Arc<Catalog>> {
        self.cell(era).sender.subscribe()
    }

    /// False once the upstream is known not to support `era`.
    pub(in crate::upstream) fn may_support(&self, era: Era) -> bool {
        self.cell(era).spoken.load(Ordering::Relaxed) != UNSPOKEN
    }

    /// The newest catalog of `era`.
    pub(in crate::upstream) fn newest(&self, era: Era) -> Arc<Catalog> {
        self.cell(era).sender.borrow().clone()
    }

    /// Whether the upstream is known to support `era`.
    pub(in crate::upstream) fn era_support(&self, era: Era) -> bool {
        self.cell(era).spoken.load(Ordering::Relaxed) == SPOKEN
    }

    /// Whether the support of each era is known.
    pub(in crate::upstream) fn is_known(&self) -> bool {
        [&self.legacy, &self.modern].iter().all(|cell| cell.spoken.load(Ordering::Relaxed) != UNKNOWN)
    }

    /// Records that `era` is not supported: its clients get the lists of the other one.
    pub(in crate::upstream) fn unspoken(&self, era: Era) {
        self.cell(era).spoken.store(UNSPOKEN, Ordering::Relaxed);
    }

    /// Versions of all lists.
    pub(in crate::upstream) fn versions(&self) -> Vec<u64> {
        let versions = |era| ListKind::ALL.map(|kind| self.newest(era).list(kind).version);
        [versions(Era::Legacy), versions(Era::Modern)].concat()
    }

    /// Shows new lists, also to clients of the other era if the upstream does not support that. Those whose
    /// entries differ get a new version.
    pub(in crate::upstream) fn publish(&self, era: Era, description: &ServerDescription, lists: &Lists) {
        let cell = self.cell(era);
        cell.spoken.store(SPOKEN, Ordering::Relaxed);
        publish(&cell.sender, description, lists);
        let other = if era == Era::Legacy { Era::Modern } else { Era::Legacy };
        if !self.may_support(other) {
            publish(&self.cell(other).sender, &description.without_tasks(), lists);
        }
    }
}

fn publish(sender: &watch::Sender<Arc<Catalog>>, description: &ServerDescription, lists: &Lists) {
    sender.send_if_modified(|catalog| {
        let next = Catalog {
            capabilities: ServerCapabilities(description.capabilities.clone()),
            instructions: description.instructions.clone(),
            tools: list(catalog, lists, 0),
            prompts: list(catalog, lists, 1),
            resources: list(catalog, lists, 2),
            templates: list(catalog, lists, 3),
        };
        let alike = ListKind::ALL.iter().all(|kind| catalog.list(*kind).version == next.list(*kind).version)
            && catalog.capabilities.0.to_raw().get() == next.capabilities.0.to_raw().get()
            && catalog.instructions == next.instructions;
        *catalog = Arc::new(next);
        !alike
    });
}

fn list(old: &Catalog, lists: &Lists, at: usize) -> List {
    let old = old.list(ListKind::ALL[at]);
    let mut next = List { version: old.version, items: lists[at].clone() };
    next.version += u64::from(!next.is_alike(old));
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(json: &str) -> Item {
        Item::read(ListKind::Tools, &RawJson::parse(json.to_owned()).unwrap()).unwrap()
    }

    #[test]
    fn a_list_has_a_new_version_only_if_its_entries_differ() {
        let catalogs = CatalogStore::default();
        let description = ServerDescription::default();
        let mut lists: Lists = [vec![item(r#"{"name":"a"}"#)], vec![], vec![], vec![]];
        let mut watch = catalogs.watch(Era::Legacy);
        catalogs.publish(Era::Legacy, &description, &lists);
        assert_eq!(watch.borrow_and_update().tools.version, 1);
        catalogs.publish(Era::Legacy, &description, &lists);
        assert!(!watch.has_changed().unwrap());
        lists[0].push(item(r#"{"name":"b"}"#));
        catalogs.publish(Era::Legacy, &description, &lists);
        assert_eq!(watch.borrow_and_update().tools.version, 2);
        assert_eq!(watch.borrow().prompts.version, 0);
    }

    #[test]
    fn clients_of_an_era_that_is_not_supported_get_the_lists_of_the_other_without_tasks() {
        let catalogs = CatalogStore::default();
        assert!(catalogs.may_support(Era::Modern));
        catalogs.unspoken(Era::Modern);
        let capabilities =
            r#"{"tools":{},"tasks":{},"extensions":{"io.modelcontextprotocol/tasks":{},"x":{}}}"#;
        let description =
            ServerDescription { capabilities: RawObject::parse(capabilities).unwrap(), instructions: None };
        let lists: Lists = [vec![item(r#"{"name":"a"}"#)], vec![], vec![], vec![]];
        catalogs.publish(Era::Legacy, &description, &lists);
        let shown = catalogs.newest(Era::Modern);
        assert_eq!(shown.tools.items.len(), 1);
        assert_eq!(shown.capabilities.0.to_raw().get(), r#"{"tools":{},"extensions":{"x":{}}}"#);
        assert_eq!(catalogs.newest(Era::Legacy).capabilities.0.to_raw().get(), capabilities);
        assert!(!catalogs.era_support(Era::Modern) && catalogs.is_known());
    }
}
