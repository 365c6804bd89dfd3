//! Batches: an array of messages in one body, each served by itself.
//!
//! Revision 2025-03-26 requires servers to accept batches, and 2025-06-18 removed them. Clients of that time
//! support no newer revision.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::context::Inbound;
use super::revision::{VersionHeader, detect_revision};
use super::{Pipeline, Rejected, Reply, RequestContext};
use crate::mcp::{Era, Message, Method, RpcError, parse_from_client, split_batch};

/// The last revision that has them.
const LAST_REVISION: &str = "2025-03-26";

/// Messages in one batch: each may be answered with a whole list.
const MESSAGES_MAX: usize = 32;

/// One message of a batch.
pub(super) struct Member {
    frame: Bytes,
    is_request: bool,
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
        let text = frame.strip_prefix("\u{feff}".as_bytes()).unwrap_or(frame);
        if text.trim_ascii_start().first() != Some(&b'[') {
            return Ok(None);
        }
        let session = self.session(from);
        if !session.is_ok_and(|session| session.params().version.as_str() <= LAST_REVISION) {
            return Ok(None);
        }
        let members = split_batch(frame.clone())?;
        if members.is_empty() || members.len() > MESSAGES_MAX {
            return Err(RpcError::invalid_request(format!("a batch has 1 to {MESSAGES_MAX} messages")).into());
        }
        let version = from.version()?;
        members.into_iter().map(|member| read_one(member, version)).collect::<Result<_, _>>().map(Some)
    }

    /// Serves `members` side by side and responds when all have ended, in their order.
    pub(super) async fn run_batch(self: &Arc<Self>, members: Vec<Member>, from: &Inbound<'_>) -> Reply {
        // All begin before the first result is awaited.
        let replies = join_all(members.iter().map(|member| self.run(member.frame.clone(), from))).await;
        let responses = join_all(replies.into_iter().zip(&members).map(|(reply, member)| async move {
            match reply {
                Reply::Events(events) => Some(events.result().await.body),
                // A message that expects no response gets none, even if it is refused.
                Reply::Response(outcome) | Reply::Opened(outcome, _) => {
                    member.is_request.then_some(outcome.body)
                }
                Reply::List(parts) => Some(parts.concat().into()),
                Reply::Nothing | Reply::Batch(_) | Reply::Cancelled(_) | Reply::Later(..) => None,
            }
        }));
        let responses: Vec<Bytes> = responses.await.into_iter().flatten().collect();
        if responses.is_empty() { Reply::Nothing } else { Reply::Batch(responses) }
    }
}

fn read_one(frame: Bytes, version: VersionHeader<'_>) -> Result<Member, Rejected> {
    let message = parse_from_client(frame.clone())?;
    let is_modern = detect_revision(&message, version)?.era() == Era::Modern;
    match &message {
        Message::Request(request) if is_modern || request.method == Method::Initialize => {
            let text = format!("{} is not allowed in a batch of this revision", request.method);
            Err(Rejected::of(&request.id, RpcError::invalid_request(text)))
        }
        _ => Ok(Member { frame, is_request: message.request_id().is_some() }),
    }
}
