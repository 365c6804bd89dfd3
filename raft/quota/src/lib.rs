//! The rules of the quota protocol: how a node keeps to its share of the limit, and when the leader ends one.
//!
//! Pure: the input is time and events, the output is decisions. So the same code runs in a node, in a
//! simulation and in a model that visits every state. It reads no clock, does no I/O and is independent of
//! transports. The replicated half of the protocol is `erlmcp-ledger`.
#![warn(clippy::expect_used)]

mod agent;
mod budgets;
mod demand;
mod event;
mod expiry;
mod lease;
mod recall;

pub use agent::{ASK_MAX, Agent, RENEWAL_MS_MAX, RESPONSE_MS_MAX};
pub use budgets::Budgets;
pub use demand::{Demand, HEADROOM_MAX};
pub use event::{Action, Event, Outlook, Readiness, Refusal, Request, Settings};
pub use expiry::{Notes, due, grace_ms, next_due_ms};
pub use lease::{LAST_ADMISSION_MS, Lease, LeaseHolder, Outstanding, PARTING_MS, Permit, Phase, RequestId};
pub use recall::recall;
