//! Which entries of an upstream clients see: its `allow` and `deny`, applied to the lists that it has sent.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::config;
use crate::mcp::{Era, Hidden, Item, ListKind, NameFilter, ResolvedName};

/// The filter of one upstream, and the names that it was applied to.
pub(in crate::upstream) struct Visibility {
    upstream: String,
    prefix: Option<String>,
    filter: NameFilter,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// All names, hidden or not, by era and list.
    names: [[Vec<Arc<str>>; ListKind::ALL.len()]; 2],
    warnings: Vec<String>,
    /// Warnings that are in the log already.
    logged: HashSet<String>,
}

impl Visibility {
    pub(in crate::upstream) fn new(upstream: &config::Upstream) -> Visibility {
        Visibility {
            upstream: upstream.name.clone(),
            prefix: upstream.prefix.clone(),
            filter: NameFilter::new(&upstream.allow, &upstream.deny),
            seen: Mutex::default(),
        }
    }

    fn resolved<'a>(&'a self, kind: ListKind, name: &'a str) -> ResolvedName<'a> {
        ResolvedName { kind, upstream: &self.upstream, prefix: self.prefix.as_deref(), name }
    }

    /// Why the entry that the upstream calls `name` is hidden; `None` if it is not.
    pub(in crate::upstream) fn hides(&self, kind: ListKind, name: &str) -> Option<Hidden> {
        self.filter.hides(self.resolved(kind, name))
    }

    /// Removes the hidden entries from the lists that were read in `era`. Returns the warnings that are new.
    pub(in crate::upstream) fn apply(&self, era: Era, lists: &mut [(ListKind, Vec<Item>)]) -> Vec<String> {
        let seen = &mut *self.seen.lock();
        for (kind, items) in lists {
            seen.names[era as usize][*kind as usize] = items.iter().map(|item| item.key.clone()).collect();
            items.retain(|item| self.hides(*kind, &item.key).is_none());
        }
        let lists = seen.names.iter().flat_map(|lists| ListKind::ALL.into_iter().zip(lists));
        let listed = lists.flat_map(|(kind, names)| names.iter().map(move |name| self.resolved(kind, name)));
        seen.warnings = self.filter.warnings(&listed.collect::<Vec<_>>());
        seen.warnings.iter().filter(|warning| seen.logged.insert((*warning).clone())).cloned().collect()
    }

    /// A line for each entry of `allow` and `deny` that matches nothing in the newest lists.
    pub(in crate::upstream) fn warnings(&self) -> Vec<String> {
        self.seen.lock().warnings.clone()
    }

    /// The upstream's own names of all its tools, sorted.
    pub(in crate::upstream) fn tools(&self) -> Vec<Arc<str>> {
        let mut all: Vec<_> =
            self.seen.lock().names.iter().flat_map(|lists| lists[ListKind::Tools as usize].clone()).collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}
