//! Sessions that were sent to a page (URL elicitation), so that the notification of its end reaches that
//! session alone.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::mcp::{Method, RawObject, Request, RpcError, SessionPort, code};

use super::request_table::RequestOwner;

/// Elicitations remembered for one peer; the oldest go first. Each is an id of the upstream and a pointer.
const ELICITED_MAX: usize = 256;
/// Longest id that is remembered, in bytes.
const ID_BYTES_MAX: usize = 256;

type Known = VecDeque<(Box<str>, Arc<dyn SessionPort>)>;

/// The newest elicitations of one peer.
#[derive(Default)]
pub(super) struct ElicitationOwners(Mutex<Known>);

impl ElicitationOwners {
    /// A server request is sent to `owner`.
    pub(super) fn asked(&self, server_request: &Request, owner: &RequestOwner) {
        if server_request.method == Method::CreateElicitation {
            self.remember(server_request.params.text("elicitationId").map(String::from), owner);
        }
    }

    /// An error is sent to `owner`; it may name pages that the client has to open.
    pub(super) fn refused(&self, error: &RpcError, owner: &RequestOwner) {
        if error.code != code::URL_ELICITATION_REQUIRED {
            return;
        }
        let data = error.data.as_ref().and_then(|data| data.to_object().ok()).unwrap_or_default();
        for page in data.read::<Vec<RawObject>>("elicitations").ok().flatten().unwrap_or_default() {
            self.remember(page.text("elicitationId").map(String::from), owner);
        }
    }

    fn remember(&self, id: Option<String>, owner: &RequestOwner) {
        let RequestOwner::Session(session) = owner else { return };
        let Some(id) = id.filter(|id| id.len() <= ID_BYTES_MAX) else { return };
        let mut known = self.0.lock();
        known.retain(|(other, owner)| **other != *id && !owner.ended().is_cancelled());
        if known.len() >= ELICITED_MAX {
            known.pop_front();
        }
        known.push_back((id.into(), session.clone()));
    }

    /// Session that was sent to `params.elicitationId`.
    pub(super) fn owner(&self, params: &RawObject) -> Option<Arc<dyn SessionPort>> {
        let id = params.text("elicitationId")?;
        let known = self.0.lock();
        known.iter().find(|(other, _)| **other == *id).map(|(_, session)| session.clone())
    }
}
