//! The limits of a message that has begun to arrive, on every transport: its bytes are charged to its client,
//! and it must be complete in time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use crate::auth::ClientKey;
use crate::mcp::RpcError;
use crate::memory::{Charge, Eviction, MemoryBudget, Rank};
use crate::net::UNCHARGED_BYTES;
use crate::util::timer::Deadline;

/// Why a message is not read to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abandoned {
    /// It has more than `http.body_bytes_max` bytes, which is this number.
    TooLarge(usize),
    /// Its time is over: the key, and its milliseconds.
    Late(&'static str, u64),
    /// Its memory was needed.
    Evicted,
}

impl From<Abandoned> for RpcError {
    fn from(abandoned: Abandoned) -> RpcError {
        let (text, status) = match abandoned {
            Abandoned::TooLarge(max) => {
                (format!("a message has at most {max} bytes (http.body_bytes_max)"), 413)
            }
            Abandoned::Late(key, ms) => (format!("the message did not arrive within {ms} ms ({key})"), 408),
            Abandoned::Evicted => {
                let text = "messages in progress use all their memory on this node, and yours use the most \
                            (http.bodies_bytes_max); try again soon";
                (text.to_owned(), 408)
            }
        };
        RpcError::invalid_request(text).with_status(status)
    }
}

/// The limits of the messages of one client, one after the other.
pub(super) struct Partial<'a> {
    budget: &'a MemoryBudget,
    client: ClientKey,
    /// The key of the time limit, and its milliseconds.
    time: (&'static str, u64),
    deadline: Option<Deadline>,
    charge: Option<(Option<Charge>, Arc<Eviction>)>,
}

impl<'a> Partial<'a> {
    /// No message has begun.
    pub(super) fn new(budget: &'a MemoryBudget, client: ClientKey, time: (&'static str, u64)) -> Partial<'a> {
        Partial { budget, client, time, deadline: None, charge: None }
    }

    /// Waits for the rest of a message, while its buffers have `bytes` bytes. Ready if it must be given up.
    pub(super) fn poll_rest(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<Abandoned> {
        let (key, ms) = self.time;
        let deadline = self.deadline.get_or_insert_with(|| Deadline::after(Duration::from_millis(ms)));
        match Pin::new(deadline).poll(cx) {
            Poll::Ready(()) => Poll::Ready(Abandoned::Late(key, ms)),
            Poll::Pending => self.poll_held(cx, bytes),
        }
    }

    /// Charges buffers of `bytes` bytes. Ready if they must be dropped.
    pub(super) fn poll_held(&mut self, cx: &Context<'_>, bytes: usize) -> Poll<Abandoned> {
        match &self.charge {
            Some((charge, _)) => charge.iter().for_each(|charge| charge.grow_to(bytes)),
            None if bytes <= UNCHARGED_BYTES => {}
            None => {
                let eviction = Arc::<Eviction>::default();
                let charge =
                    self.budget.lend(self.client, bytes, Rank::Essential, Arc::downgrade(&eviction) as _);
                self.charge = Some((charge, eviction));
            }
        }
        self.charge
            .as_ref()
            .map_or(Poll::Pending, |(_, eviction)| eviction.poll(cx))
            .map(|()| Abandoned::Evicted)
    }

    /// The message is complete; the pipeline charges it from now on.
    pub(super) fn end(&mut self) {
        (self.deadline, self.charge) = (None, None);
    }
}
