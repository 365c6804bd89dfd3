//! The credential of a client: in a header, or on plain TCP in the `_meta` of its first message.

use bytes::Bytes;

use super::{Pipeline, Rejected};
use crate::access::Authenticated;
use crate::mcp::{Message, RawObject, RpcError, parse};

/// The member of `_meta` with the value that an `Authorization` header would have.
const AUTHORIZATION: &str = "erlmcp/authorization";
/// The member of `_meta` with the name of the endpoint.
const ENDPOINT: &str = "erlmcp/endpoint";

impl Pipeline {
    /// The client that sends this value of `Authorization` to `endpoint`.
    ///
    /// # Errors
    /// Those of [`Access::authenticate`](crate::access::Access::authenticate).
    pub fn authenticate(
        &self,
        authorization: Option<&str>,
        endpoint: Option<&str>,
    ) -> Result<Authenticated, RpcError> {
        self.snapshots.borrow().access.authenticate(authorization, endpoint)
    }

    /// The client whose first message on a connection without headers is `frame`.
    ///
    /// # Errors
    /// The same, for the id of the message.
    pub fn authenticate_by_message(&self, frame: &Bytes) -> Result<Authenticated, Rejected> {
        // Most connections of anonymous clients need no second reading of their message.
        let message = || parse(frame.clone()).ok();
        let meta = match memchr::memmem::find(frame, b"erlmcp").and_then(|_| message()) {
            Some(Message::Request(request)) => request.params.object("_meta"),
            Some(Message::Notification(notification)) => notification.params.object("_meta"),
            _ => None,
        };
        // A value of another type is a wrong one, never a missing one.
        let text = |name| Some(meta.as_ref()?.get(name)?.text().unwrap_or_default());
        let authenticated = self.authenticate(text(AUTHORIZATION).as_deref(), text(ENDPOINT).as_deref());
        authenticated.map_err(|mut error| {
            if text(AUTHORIZATION).is_none() && error.status == 401 {
                error.message = format!(
                    "an API key is required: send \"{AUTHORIZATION}\":\"Bearer KEY\" in params._meta"
                );
            }
            Rejected { id: message().and_then(|message| message.request_id().cloned()), error }
        })
    }
}

/// Removes these members from any `message`, so that no upstream gets a key.
pub(super) fn strip(message: &mut Message) {
    let params: &mut RawObject = match message {
        Message::Request(request) if request.meta.has_others => &mut request.params,
        Message::Notification(notification) => &mut notification.params,
        _ => return,
    };
    let Some(mut meta) = params.object("_meta") else { return };
    if [AUTHORIZATION, ENDPOINT].map(|name| meta.remove(name)).iter().any(Option::is_some) {
        params.set("_meta", meta.to_raw());
    }
}
