//! Body of a response on its way to the client. Large parts wait in small pieces and count towards
//! `http.responses_bytes_max`, so clients that do not read cannot use up the memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio_util::task::AbortOnDropHandle;

use super::body_budget::{BodyBudget, ChargedBody};
use crate::auth::ClientKey;
use crate::net::{Activity, Serving};

/// Part of a response that is handed to the connection at once, in bytes. Smaller responses are not counted.
const PIECE_BYTES: usize = 64 * 1024;

/// A response, which keeps its request running until it is sent.
pub(super) struct ResponseBody {
    body: Body,
    serving: Serving,
    budget: BodyBudget,
    client: ClientKey,
    /// Pieces of a large part that are still to be sent.
    rest: Bytes,
    charged: Option<HeldResponse>,
}

/// Memory of a response until it is sent.
pub(super) type HeldResponse = (ChargedBody, AbortOnDropHandle<()>);

/// Counts `bytes` for the `client`; `None` if they are few. If the memory for responses is used
/// up, the client with the highest use loses its connection with the oldest one.
pub(super) fn hold(
    budget: &BodyBudget,
    client: ClientKey,
    connection: &Arc<Activity>,
    bytes: usize,
) -> Option<HeldResponse> {
    if bytes <= PIECE_BYTES {
        return None;
    }
    let charged = budget.begin(client);
    let (give_up, connection) = (charged.give_up().clone(), connection.clone());
    let watch = tokio::spawn(async move {
        give_up.cancelled().await;
        let reason = "its client reads too slowly (http.responses_bytes_max)";
        tracing::info!(?client, bytes, reason, "closed a connection");
        connection.cut();
    });
    charged.charge(bytes);
    Some((charged, AbortOnDropHandle::new(watch)))
}

impl ResponseBody {
    pub(super) fn new(body: Body, serving: Serving, budget: BodyBudget, client: ClientKey) -> ResponseBody {
        ResponseBody { body, serving, budget, client, rest: Bytes::new(), charged: None }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        loop {
            if !self.rest.is_empty() {
                self.serving.activity().set_unsent(true);
                let piece = self.rest.len().min(PIECE_BYTES);
                return Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))));
            }
            self.charged = None;
            let next = ready!(Pin::new(&mut self.body).poll_frame(context));
            self.serving.activity().set_unsent(true);
            match next.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(part))) if part.len() > PIECE_BYTES => {
                    self.charged = hold(&self.budget, self.client, self.serving.activity(), part.len());
                    self.rest = part;
                }
                Some(Ok(Ok(part))) => return Poll::Ready(Some(Ok(Frame::data(part)))),
                Some(Ok(Err(other))) => return Poll::Ready(Some(Ok(other))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // It is only asked for before the first part.
        self.body.size_hint()
    }
}
