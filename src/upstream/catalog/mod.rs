//! Lists of an upstream: read to their end, kept as whole values, read again when they change.

mod changes;
mod reader;
mod store;
mod visibility;

pub(super) use changes::{ListChanges, ListChangesReader};
pub(super) use reader::collect;
pub(super) use store::{CatalogStore, Lists, ServerDescription};
pub(super) use visibility::Visibility;
