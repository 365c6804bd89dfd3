//! Batches: an array of messages in one body, each served by itself.
//!
//! Revision 2025-03-26 requires servers to accept batches, and 2025-06-18 removed them. Clients of that time
//! support no newer revision.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;

use super::{Pipeline, Rejected, Reply, RequestContext, Revision, VersionHeader, detect_revision};
use crate::mcp::{Era, Message, Method, RpcError, parse, split_batch};

/// The last revision that has them.
const LAST_REVISION: &str = "2025-03-26";

/// Messages in one batch: each may be answered with a whole list.
const MESSAGES_MAX: usize = 32;

impl Pipeline {
    /// The messages of a batch; `None` if `frame` is not a batch, or its session has none.
    ///
    /// # Errors
    /// The error of the first message that cannot be read or does not belong there; then none is served.
    pub(super) fn read_batch(
        &self,
        frame: &Bytes,
        from: &RequestContext,
    ) -> Result<Option<Vec<Message>>, Rejected> {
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

    /// Serves `messages` side by side and responds when all have ended, in their order.
    pub(super) async fn serve_batch(
        self: &Arc<Self>,
        messages: Vec<Message>,
        from: &RequestContext,
    ) -> Reply {
        for message in &messages {
            if let Message::Request(request) = message {
                self.lists_whole(Era::Legacy, &request.method).await;
            }
        }
        // All begin before the first is awaited.
        let replies: Vec<Reply> = messages.into_iter().map(|message| self.begin_one(message, from)).collect();
        let responses = join_all(replies.into_iter().map(|reply| async {
            match reply {
                Reply::Events(events) => Some(events.result().await.body),
                Reply::Response(outcome) | Reply::Opened(outcome, _) => Some(outcome.body),
                Reply::List(parts) => Some(parts.concat().into()),
                Reply::Nothing | Reply::Batch(_) | Reply::Cancelled(_) => None,
            }
        }));
        let responses: Vec<Bytes> = responses.await.into_iter().flatten().collect();
        if responses.is_empty() { Reply::Nothing } else { Reply::Batch(responses) }
    }

    fn begin_one(self: &Arc<Self>, message: Message, from: &RequestContext) -> Reply {
        self.accept(message, Revision::Legacy, from).unwrap_or_else(|refused| {
            self.recorder.refused(refused.reason());
            // A message that expects no response gets none.
            if refused.id.is_some() { Reply::Response(refused.outcome()) } else { Reply::Nothing }
        })
    }
}

fn read_one(member: Bytes, version: VersionHeader<'_>) -> Result<Message, Rejected> {
    let message = parse(member)?;
    let is_modern = detect_revision(&message, version)?.era() == Era::Modern;
    match &message {
        Message::Request(request) if is_modern || request.method == Method::Initialize => {
            let text = format!("{} is not allowed in a batch of this revision", request.method);
            Err(Rejected::of(&request.id, RpcError::invalid_request(text)))
        }
        _ => Ok(message),
    }
}
