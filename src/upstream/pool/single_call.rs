//! A legacy session at an upstream for a modern client: for one call where each session has a process, and for
//! all calls of a principal at a URL.

use std::sync::Arc;

use super::connections::Connections;
use super::sessions::SessionConnections;
use crate::mcp::{Caller, RawJson, Request, Responder, SessionPort};
use crate::upstream::bridge::task;
use crate::upstream::bridge::to_legacy::{self, BridgedSession};
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;

/// Serves a request of a modern client in a legacy session that no other principal uses.
///
/// # Errors
/// The errors of `bridge::call`, and a refusal if the upstream has too many sessions already.
pub(crate) async fn call_in_own_session(
    sessions: &Arc<SessionConnections>,
    connections: &Connections,
    request: &Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
) -> Result<RawJson, Failure> {
    let is_single = connections.connector.starts_process();
    let forwarded: Vec<_> =
        request.meta.headers_in(&connections.state.options.upstream.forward_headers).collect();
    let session = if is_single {
        BridgedSession::of_call(caller)
    } else {
        BridgedSession::of_principal(caller, &forwarded)
    };
    let (sessions, session): (_, Arc<dyn SessionPort>) = (sessions.clone(), Arc::new(session));
    let end = is_single.then(|| SessionEnd { sessions: sessions.clone(), session: session.clone() });
    let (translated, as_legacy) = (to_legacy::request(request), to_legacy::caller(caller));
    let needs_task = to_legacy::needs_task(&connections.state.catalogs, request);
    let work = async move |responder: Responder| {
        let _end = end;
        if needs_task {
            let (_slot, client) =
                sessions.client(&session, &translated.method, &as_legacy).await.map_err(Failure::Refused)?;
            return Box::pin(task::run(&client, translated, &as_legacy, &responder, permit)).await;
        }
        sessions.call(&session, &translated, &as_legacy, &responder, permit).await.map_err(Failure::Refused)
    };
    connections.suspended.serve(request, caller, responder, work).await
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
