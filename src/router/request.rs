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
    /// Whether the provider in `place` has tasks for this caller's era.
    pub(super) fn offers_tasks(&self, place: usize) -> bool {
        self.merged.offers_tasks(place)
    }
}
