//! A legacy session for one call of a modern client, at an upstream that starts a process for each session.

use std::sync::Arc;

use super::sessions::SessionConnections;
use crate::mcp::{Caller, RawJson, Request, Responder, SessionPort};
use crate::upstream::bridge::{SuspendedCalls, to_legacy};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;

/// Serves a request of a modern client in a legacy session of its own, which ends with it.
///
/// # Errors
/// The errors of `bridge::call`, and a refusal if the upstream has too many sessions already.
pub(crate) async fn call_in_own_session(
    sessions: &Arc<SessionConnections>,
    suspended: &Arc<SuspendedCalls>,
    request: &Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
) -> Result<RawJson, Failure> {
    let session: Arc<dyn SessionPort> = Arc::new(to_legacy::SingleCall::new(caller));
    let end = SessionEnd { sessions: sessions.clone(), session };
    let (translated, as_legacy) = (to_legacy::request(request), to_legacy::caller(caller));
    let work = async move |responder: Responder| {
        let response = end.sessions.call(&end.session, &translated, &as_legacy, &responder, permit).await;
        response.map_err(Failure::Refused)
    };
    suspended.serve(request, caller, responder, work).await
}

/// Ends a session, also if its client gives the call up.
struct SessionEnd {
    sessions: Arc<SessionConnections>,
    session: Arc<dyn SessionPort>,
}

impl Drop for SessionEnd {
    fn drop(&mut self) {
        self.sessions.session_ended(self.session.key());
    }
}
