//! One admitted connection: its slot, its requests, and the signal to close it.

use std::sync::Arc;

use super::activity::Activity;
use crate::admission::Slot;
use crate::admission::drain::Arrival;

/// An admitted connection; a clone is the same one.
#[derive(Clone)]
pub struct Admitted {
    /// Its index within the limit.
    pub slot: Arc<Slot>,
    /// Its running requests.
    pub activity: Arc<Activity>,
    /// When it came.
    pub arrival: Arrival,
}
