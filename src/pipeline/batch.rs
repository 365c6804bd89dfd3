//! Batches: an array of messages in one body, each served by itself.
//!
//! Revision 2025-03-26 requires servers to accept batches, and 2025-06-18 removed them. Clients of that time
//! support no newer revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};

use super::admit::{delayed, is_used_up};
use super::context::{Detached, Inbound};
use super::revision::{VersionHeader, detect_revision};
use super::{Pipeline, Rejected, Reply, RequestContext, until_written};
use crate::mcp::{Era, Id, Message, Method, RpcError, parse_from_client, split_batch};

/// The last revision that has them.
const LAST_REVISION: &str = "2025-03-26";

/// Messages in one batch: each may be answered with a whole list. Between nodes each has a bit of a `u32`.
const MESSAGES_MAX: usize = u32::BITS as usize;
/// Part of `http.responses_bytes_max` that the responses of one batch may take: they are copied into one.
const RESPONSES_PART: usize = 3;

/// One message of a batch.
pub(super) struct Member {
    frame: Bytes,
    /// `None` unless it is a request.
    id: Option<Id>,
}

impl Pipeline {
    /// The messages of a batch; `None` if `frame` is not a batch, or its session has none.
    ///
    /// # Errors
    /// The error of the first message that cannot be read or does not belong there; then none is served.
    pub(super) fn read_batch(
        &self,
        frame: &Bytes,
        from: &RequestContext,
    ) -> Result<Option<Vec<Member>>, Rejected> {
        if !is_array(frame) {
            return Ok(None);
        }
        match self.session(from) {
            Ok(session) if session.params().version.as_str() <= LAST_REVISION => {}
            Err(unknown) if unknown.status != 400 && from.has_headers() => return Err(unknown.into()),
            _ => return Ok(None),
        }
        let members = split(frame)?;
        let version = from.version()?;
        members.into_iter().map(|member| read_one(member, version)).collect::<Result<_, _>>().map(Some)
    }

    /// Serves `members` side by side and responds when all have ended, in their order.
    pub(super) fn begin_batch(
        self: &Arc<Self>,
        members: Vec<Member>,
        from: &Inbound<'_>,
    ) -> BoxFuture<'static, Reply> {
        let (pipeline, from) = (self.clone(), from.detached());
        Box::pin(async move { pipeline.run_batch(members, &from).await })
    }

    async fn run_batch(self: &Arc<Self>, members: Vec<Member>, from: &Detached) -> Reply {
        let bytes = &AtomicUsize::new(0);
        let responses = members.into_iter().enumerate().map(|(index, Member { frame, id })| async move {
            let from = &Inbound { index, ..from.inbound() };
            let reply = match self.run(frame, from).await {
                Reply::Later(_, forwarded) => forwarded.await,
                reply => reply,
            };
            let response = match reply {
                Reply::Events(events) => events.result().await.body,
                Reply::Response(outcome) if is_used_up(outcome.error_code) => delayed(outcome.body).await,
                Reply::Response(outcome) | Reply::Opened(outcome, _) => outcome.body,
                Reply::List(parts) => parts.concat().into(),
                _ => return None,
            };
            // A message that expects no response gets none, even if it is refused.
            Some(self.keep(&id?, response, bytes, from))
        });
        let responses: Vec<Bytes> = join_all(responses).await.into_iter().flatten().collect();
        if responses.is_empty() { Reply::Nothing } else { Reply::Batch(responses) }
    }

    /// Charges the `response` to `id` while it waits for the others, which have `bytes` together.
    fn keep(&self, id: &Id, response: Bytes, bytes: &AtomicUsize, from: &Inbound<'_>) -> Bytes {
        let budget = &self.memory.responses;
        let (before, bytes_max) = (bytes.load(Ordering::Relaxed), budget.bytes_max() / RESPONSES_PART);
        if before > 0 && before + response.len() > bytes_max {
            let text = format!(
                "the request has run, but the responses of its batch exceed {bytes_max} bytes \
                 (http.responses_bytes_max); send it alone"
            );
            return Rejected::of(id, RpcError::internal(text)).outcome().body;
        }
        bytes.store(before + response.len(), Ordering::Relaxed);
        match from.connection.admitted {
            Some(admitted) => until_written(budget, from.context.client.key(), &admitted.activity, response),
            None => response,
        }
    }
}

/// Whether `frame` begins like a batch.
pub(super) fn is_array(frame: &[u8]) -> bool {
    let text = frame.strip_prefix("\u{feff}".as_bytes()).unwrap_or(frame);
    text.trim_ascii_start().first() == Some(&b'[')
}

/// The messages of a batch.
pub(super) fn split(frame: &Bytes) -> Result<Vec<Bytes>, RpcError> {
    let members = split_batch(frame.clone(), MESSAGES_MAX)?;
    if members.is_empty() || members.len() > MESSAGES_MAX {
        return Err(RpcError::invalid_request(format!("a batch has 1 to {MESSAGES_MAX} messages")));
    }
    Ok(members)
}

fn read_one(frame: Bytes, version: VersionHeader<'_>) -> Result<Member, Rejected> {
    let message = parse_from_client(frame.clone())?;
    let is_modern = detect_revision(&message, version)?.era() == Era::Modern;
    match &message {
        Message::Request(request) if is_modern || request.method == Method::Initialize => {
            let text = format!("{} is not allowed in a batch of this revision", request.method);
            Err(Rejected::of(&request.id, RpcError::invalid_request(text)))
        }
        _ => Ok(Member { frame, id: message.request_id().cloned() }),
    }
}
