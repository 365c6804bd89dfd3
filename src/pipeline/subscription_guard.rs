//! Subscriptions of clients at the providers of their resources: those of a modern listener for as long as it
//! listens, and those of sessions after an upstream was replaced or after a takeover.
//!
//! An upstream sends updates only for subscribed resources. A provider that always sends updates may answer
//! that the method does not exist.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Pipeline;
use super::authorize::permit;
use super::changes::{notify_subscribers, updated};
use super::legacy::caller_of;
use crate::access::Rights;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Caller, Era, Held, Id, Meta, Method, RawObject, Request, Responder, RpcError, SessionPort as _, code,
    encode_notification, raw,
};
use crate::session::Session;

/// Subscriptions of one listener, or of all sessions, that are in progress at the same time.
const AT_ONCE: usize = 16;
/// Time until the lists of a new upstream are known everywhere.
const SETTLE: Duration = Duration::from_millis(100);
/// Shortest and longest backoff of a subscription that an upstream has no room for now.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(8));

/// Subscriptions held for one listener, until it is dropped.
pub(super) struct SubscriptionGuard {
    taken: mpsc::Receiver<Result<String, RpcError>>,
    _held: DropGuard,
}

impl SubscriptionGuard {
    /// Subscribes to each of `uris` in a task.
    pub(super) fn in_resources(
        pipeline: Arc<Pipeline>,
        caller: Caller,
        uris: Vec<String>,
    ) -> SubscriptionGuard {
        let (tell, taken) = mpsc::channel(uris.len().max(1));
        let over = CancellationToken::new();
        let held = over.clone().drop_guard();
        tokio::spawn(over.run_until_cancelled_owned(async move {
            let asked = iter(uris).map(async |uri| {
                let subscribed = subscribe_with_backoff(&pipeline, &caller, &uri).await;
                let _ = tell.try_send(subscribed.as_ref().map(|_| uri).map_err(Clone::clone));
                subscribed.ok().flatten()
            });
            let _held: Vec<Option<Held>> = asked.buffer_unordered(AT_ONCE).collect().await;
            drop(tell);
            std::future::pending::<()>().await;
        }));
        SubscriptionGuard { taken, _held: held }
    }

    /// The next resource whose provider has responded; `None` after all have.
    ///
    /// # Errors
    /// The client has its share of an upstream's subscriptions.
    pub(super) async fn next(&mut self) -> Option<Result<String, RpcError>> {
        self.taken.recv().await
    }
}

/// Subscribes for all sessions again, as their providers may have been replaced, and notifies them.
pub(super) async fn renew(pipeline: Arc<Pipeline>) {
    tokio::time::sleep(SETTLE).await;
    let uris = pipeline.sessions.subscribed_uris();
    let subscribers = |uri: &Arc<str>| {
        let (uri, sessions) = (uri.clone(), pipeline.sessions.subscribers(uri));
        sessions.into_iter().filter(|session| !session.has_moved()).map(move |session| (uri.clone(), session))
    };
    let renewed =
        iter(uris.iter().flat_map(subscribers)).for_each_concurrent(AT_ONCE, async |(uri, session)| {
            if let Ok(Some(held)) = subscribe(&pipeline, &caller_of(&session), &uri).await {
                session.hold(&uri, held);
            }
        });
    renewed.await;
    uris.iter().for_each(|uri| notify_subscribers(&pipeline, uri, None));
}

/// Subscribes for a `session` that this node has taken over, and notifies it: it may have missed changes.
pub(super) async fn restore(pipeline: Arc<Pipeline>, session: Arc<Session>) {
    let is_told = AtomicBool::new(false);
    let restore_one = async |uri: Arc<str>| {
        let (request, rights) = (request_for(&uri), pipeline.rights(&session.params().principal));
        let is_served = |rights| {
            !permit(pipeline.routes().resolve(rights, Era::Legacy, Some(&request))).providers().is_empty()
        };
        // The roles may have changed while no node had the session.
        if !is_served(&rights) && is_served(&Rights::ALL) {
            return pipeline.sessions.unsubscribe(&session, &uri);
        }
        let mut backoff = BACKOFF.0;
        while session.subscribes(&uri) && !session.has_moved() {
            match try_subscribe(&pipeline, &caller_of(&session), &uri).await {
                // The upstream is down or busy.
                Err(error) if error.code == code::INTERNAL || Refusal::of(&error).is_some() => {
                    if error.code == Refusal::SubscriptionsFull.code()
                        && !is_told.swap(true, Ordering::Relaxed)
                    {
                        tell_of_pause(&pipeline, &session, &error);
                    }
                    tokio::time::sleep(backoff).await;
                }
                subscribed => {
                    subscribed.into_iter().flatten().for_each(|held| session.hold(&uri, held));
                    return session.push_level(updated(&uri));
                }
            }
            backoff = BACKOFF.1.min(2 * backoff);
        }
    };
    iter(session.subscriptions()).for_each_concurrent(AT_ONCE, restore_one).await;
}

/// Tells the client of `session` and the operator that some of its subscriptions wait for room on this node.
fn tell_of_pause(pipeline: &Pipeline, session: &Session, error: &RpcError) {
    let text = "some subscriptions of a session that has moved here get no updates until there is room";
    pipeline.recorder.refused(Refusal::SubscriptionsFull.name());
    tracing::warn!(address = %session.params().address, reason = error.message, "{text}");
    let params =
        json!({ "level": "error", "logger": "erlmcp", "data": format!("{text}: {}", error.message) });
    session.push(encode_notification(&Method::LogMessage, Some(&raw(&params))));
}

/// The request that subscribes to `uri`.
pub(super) fn request_for(uri: &str) -> Request {
    let (id, params) = (Id::from_number(0), RawObject::one("uri", uri));
    Request { id, method: Method::ResourcesSubscribe, params, meta: Meta::default() }
}

/// Subscribes, and tries again while the upstream has too many requests.
async fn subscribe_with_backoff(
    pipeline: &Pipeline,
    caller: &Caller,
    uri: &str,
) -> Result<Option<Held>, RpcError> {
    let mut backoff = BACKOFF.0;
    loop {
        match subscribe(pipeline, caller, uri).await {
            Err(refusal) if refusal.code != Refusal::SubscriptionsFull.code() => {
                tokio::time::sleep(backoff).await
            }
            subscribed => return subscribed,
        }
        backoff = BACKOFF.1.min(2 * backoff);
    }
}

/// Returns the subscription that the provider keeps, or a refusal of this node. Providers bound the wait
/// themselves.
async fn subscribe(pipeline: &Pipeline, caller: &Caller, uri: &str) -> Result<Option<Held>, RpcError> {
    try_subscribe(pipeline, caller, uri)
        .await
        .or_else(|error| Refusal::of(&error).map_or(Ok(None), |_| Err(error)))
}

/// The same with any error.
async fn try_subscribe(pipeline: &Pipeline, caller: &Caller, uri: &str) -> Result<Option<Held>, RpcError> {
    let (responder, _frames) = Responder::new(None, CancellationToken::new());
    let (request, rights) = (request_for(uri), pipeline.rights(&caller.principal));
    let permitted =
        permit(pipeline.resolve_when_listed(pipeline.routes(), &rights, caller.era(), &request).await);
    let served = permitted.serve(&request, caller, &responder).await;
    served.inspect_err(
        |error| tracing::debug!(uri, error = ?error.message, "an upstream refused a subscription"),
    )?;
    Ok(responder.take_held())
}
