//! What the router remembers about tasks when its providers are replaced.

use super::created::{Created, HELD_MAX, OWNED_MAX};
use super::task_key::TaskKey;

/// Knowledge about tasks that does not depend on the set of providers.
pub(super) struct TaskMemory {
    pub(super) key: TaskKey,
    pub(super) created: Created,
}

impl TaskMemory {
    /// No task was created yet.
    pub(super) fn new(key: TaskKey) -> TaskMemory {
        TaskMemory { key, created: Created::new(OWNED_MAX, HELD_MAX) }
    }
}
