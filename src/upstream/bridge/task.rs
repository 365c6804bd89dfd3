//! Calls of tools that a legacy upstream runs only as a task, for modern clients: the node waits for the
//! result.

use std::sync::Arc;
use std::time::Duration;

use crate::mcp::{Caller, Era, Method, RawJson, RawObject, Request, Responder};
use crate::upstream::client::McpClient;
use crate::upstream::failure::Failure;
use crate::upstream::permits::RequestPermit;
use crate::upstream::run_beside;

/// Longest wait for the response to a cancellation.
const CANCEL_MAX: Duration = Duration::from_secs(5);

/// Creates the task, waits for it and returns its result. If the client gives up, the task is cancelled.
pub(crate) async fn run(
    client: &Arc<McpClient>,
    mut request: Request,
    caller: &Caller,
    responder: &Responder,
    permit: RequestPermit,
) -> Result<RawJson, Failure> {
    request.params.set("task", RawObject::new().to_raw());
    let created = client.call(&request, caller, responder, permit.clone()).await?;
    let created = created.to_object().ok();
    let task = created.and_then(|created| created.object("task"));
    let id = task.and_then(|task| task.text("taskId").map(String::from));
    let id = id.ok_or_else(|| Failure::invalid("it gave no task for a tool that runs only as one"))?;
    request.method = Method::TasksResult;
    request.params = RawObject::one("taskId", &id);
    let mut running = RunningTask { client: client.clone(), id: Some(id) };
    let result = client.call(&request, caller, responder, permit).await;
    running.id = None;
    result
}

/// A task that is cancelled when this is dropped, unless its id was taken.
struct RunningTask {
    client: Arc<McpClient>,
    id: Option<String>,
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        let (Some(id), client) = (self.id.take(), self.client.clone()) else { return };
        run_beside(async move {
            let params = RawObject::one("taskId", &id);
            let _ = client.ask(Era::Legacy, Method::TasksCancel, params, CANCEL_MAX).await;
        });
    }
}
