//! Tasks on which an upstream works after it has answered the calls that created them, and their owners: it
//! may still send messages about them.
//!
//! A task stays here until the upstream reports its end, in any response or notification.

use std::time::Duration;

use tokio::time::Instant;

use crate::mcp::{RELATED_TASK, RawJson, RawObject, created_task, may_name_task};

use super::request_table::RequestOwner;

/// Tasks remembered of one peer; of more, only the owners are.
const AT_WORK_MAX: usize = 1_024;

/// The longest time for which a task keeps its upstream from being ended as unused.
const KEPT_MAX: Duration = Duration::from_secs(24 * 3600);

/// News of a task.
enum TaskEvent {
    /// With the time for which it is kept.
    Begun(String, Duration),
    Over(String),
}

/// The tasks of one peer.
#[derive(Default)]
pub(super) struct OpenTasks(Vec<OpenTask>);

struct OpenTask {
    id: Box<str>,
    owner: RequestOwner,
    /// End of the time for which the upstream keeps it.
    over_at: Instant,
}

impl OpenTasks {
    /// The result of a request of `owner`. Returns the owner of a task for which there is no room.
    pub(super) fn responded(&mut self, owner: &RequestOwner, result: &RawJson) -> Option<RequestOwner> {
        match word_of(result)? {
            TaskEvent::Begun(..) if self.0.len() >= AT_WORK_MAX => return Some(owner.clone()),
            TaskEvent::Begun(id, kept) => {
                let task = OpenTask { id: id.into(), owner: owner.clone(), over_at: Instant::now() + kept };
                self.0.push(task);
            }
            TaskEvent::Over(id) => self.end(&id),
        }
        None
    }

    /// A notification about a task.
    pub(super) fn notified(&mut self, task: &RawObject) {
        if let Some(id) = task.text("taskId").map(String::from).filter(|_| is_over(task)) {
            self.end(&id);
        }
    }

    /// Owners, one for each task.
    pub(super) fn owners(&self) -> impl Iterator<Item = &RequestOwner> {
        self.0.iter().map(|task| &task.owner)
    }

    /// Whether there is a task that the upstream still keeps.
    pub(super) fn has_any(&self) -> bool {
        let now = Instant::now();
        self.0.iter().any(|task| now < task.over_at)
    }

    fn end(&mut self, id: &str) {
        self.0.retain(|task| *task.id != *id);
    }
}

fn is_over(task: &RawObject) -> bool {
    matches!(task.text("status").as_deref(), Some("completed" | "failed" | "cancelled"))
}

fn word_of(result: &RawJson) -> Option<TaskEvent> {
    if !may_name_task(result) {
        return None;
    }
    let result = result.to_object().ok()?;
    if let Some(task) = created_task(&result) {
        let id = task.text("taskId").map(String::from)?;
        let ttl = |key| task.read::<u64>(key).ok().flatten();
        let kept = ttl("ttl").or_else(|| ttl("ttlMs")).map_or(KEPT_MAX, Duration::from_millis).min(KEPT_MAX);
        return Some(if is_over(&task) { TaskEvent::Over(id) } else { TaskEvent::Begun(id, kept) });
    }
    if is_over(&result) {
        return result.text("taskId").map(String::from).map(TaskEvent::Over);
    }
    // The result of a task can be fetched only after its end.
    let related = result.object("_meta")?.object(RELATED_TASK)?;
    related.text("taskId").map(String::from).map(TaskEvent::Over)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mcp::raw;

    fn left(results: &[Value]) -> usize {
        let mut at_work = OpenTasks::default();
        for result in results {
            assert!(at_work.responded(&RequestOwner::Alone, &raw(result)).is_none());
        }
        at_work.owners().count()
    }

    #[test]
    fn a_task_stays_until_any_response_reports_its_end() {
        let legacy = json!({"task": {"taskId": "a", "status": "working"}});
        let modern = json!({"resultType": "task", "taskId": "a", "status": "input_required"});
        let came_of = json!({"content": [], "_meta": {RELATED_TASK: {"taskId": "a"}}});
        for begun in [legacy, modern] {
            assert_eq!(left(&[begun.clone(), json!({"taskId": "a", "status": "working"})]), 1);
            assert_eq!(left(&[begun.clone(), json!({"taskId": "b", "status": "failed"})]), 1);
            for status in ["completed", "failed", "cancelled"] {
                assert_eq!(left(&[begun.clone(), json!({"taskId": "a", "status": status})]), 0, "{status}");
            }
            assert_eq!(left(&[begun, came_of.clone()]), 0);
        }
        assert_eq!(left(&[json!({"content": [], "taskId": "a"}), json!({"task": "taskId"})]), 0);
        assert_eq!(left(&[json!({"resultType": "task", "taskId": "a", "status": "completed"})]), 0);
    }

    #[test]
    fn the_owners_of_tasks_beyond_the_limit_are_returned() {
        let mut at_work = OpenTasks::default();
        let begun = |n| raw(&json!({"task": {"taskId": format!("{n}"), "status": "working"}}));
        let refused =
            (0..AT_WORK_MAX + 3).filter(|n| at_work.responded(&RequestOwner::Alone, &begun(*n)).is_some());
        assert_eq!(refused.count(), 3);
    }
}
