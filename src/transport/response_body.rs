//! Body of a response on its way to the client. Large parts wait in small pieces and count towards
//! `http.responses_bytes_max`, so clients that do not read cannot use up the memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::auth::ClientKey;
use crate::memory::MemoryBudget;
use crate::net::Serving;
use crate::pipeline::until_written;

/// Part of a response that is handed to the connection at once, in bytes.
const PIECE_BYTES: usize = 64 * 1024;

/// A response, which keeps its request running until it is sent.
pub(super) struct ResponseBody {
    body: Body,
    serving: Serving,
    budget: MemoryBudget,
    client: ClientKey,
    /// Pieces of a large part that are still to be sent.
    rest: Bytes,
}

impl ResponseBody {
    pub(super) fn new(body: Body, serving: Serving, budget: MemoryBudget, client: ClientKey) -> ResponseBody {
        ResponseBody { body, serving, budget, client, rest: Bytes::new() }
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
                // An empty rest would still hold the whole part.
                let piece = if piece < self.rest.len() {
                    self.rest.split_to(piece)
                } else {
                    std::mem::take(&mut self.rest)
                };
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            let next = ready!(Pin::new(&mut self.body).poll_frame(context));
            self.serving.activity().set_unsent(true);
            match next.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(part))) => {
                    let part = until_written(&self.budget, self.client, self.serving.activity(), part);
                    if part.len() <= PIECE_BYTES {
                        return Poll::Ready(Some(Ok(Frame::data(part))));
                    }
                    self.rest = part;
                }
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
