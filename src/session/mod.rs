//! Legacy sessions: one conversation of one client, which may outlive its connections and its node.
//!
//! A session without a socket costs memory only, so sessions have their own limits. Its id is enough to rebuild
//! it; the little that the id cannot hold is in a copy.

mod account;
mod copies;
mod copy;
mod event_id;
mod eviction;
mod id;
mod level;
mod log;
mod placement;
mod reader;
#[allow(clippy::module_inception, reason = "one noun, one file")]
mod session;
mod streams;
mod table;

pub use copies::Copies;
pub use copy::{CopiedState, Counter, SessionCopy};
pub use event_id::{Origin, WireEventId};
pub use eviction::Shortage;
pub use id::{ID_LENGTH_MAX, OpenedId, SessionIds, id_digest};
pub use level::passes;
pub use log::{EventId, LoggedEvent};
pub use placement::{Place, Placement, Standing};
pub use reader::{Reader, StreamGone};
pub use session::{NotBegun, RunningRequest, Session, SessionParams, subscription_bytes};
pub use streams::OWN as OWN_STREAM;
pub use table::Sessions;
