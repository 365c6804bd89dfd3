//! A request inside the router.

use super::merge::Merged;
use crate::mcp::{Caller, Request, Responder};

/// One request on its way to a provider.
pub(super) struct RoutedRequest<'a> {
    pub(super) merged: &'a Merged,
    pub(super) request: &'a Request,
    pub(super) caller: &'a Caller,
    pub(super) responder: &'a Responder,
}

impl RoutedRequest<'_> {
    /// Whether the provider in `index` has tasks for this caller's era.
    pub(super) fn supports_tasks(&self, index: usize) -> bool {
        self.merged.supports_tasks(index)
    }
}
