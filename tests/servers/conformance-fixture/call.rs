//! One request that may need input from the client.
//!
//! The input request travels as the revision requires: as a request during the call (legacy), as a result
//! that the client responds with a retry (modern), or as an input of the task.

use std::sync::Arc;

use futures_util::future::try_join_all;
use rmcp::model::{
    ClientCapabilities, InputRequest, InputRequiredResult, InputResponses, RequestStateCodec,
    ServerNotification, ServerRequest,
};
use rmcp::service::RequestContext;
use rmcp::task_manager::{TaskContext, TaskExit};
use rmcp::{ErrorData, RoleServer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

/// Reason for which a call ends without a result.
pub(crate) enum Stop {
    /// The client has to respond to input requests first.
    Input(InputRequiredResult),
    Error(ErrorData),
}

impl From<ErrorData> for Stop {
    fn from(error: ErrorData) -> Stop {
        Stop::Error(error)
    }
}

/// `value` as a type of the SDK, or a type of the SDK as JSON.
pub(crate) fn read<T: DeserializeOwned>(value: impl Serialize) -> Result<T, ErrorData> {
    let read = serde_json::to_value(value).and_then(serde_json::from_value);
    read.map_err(|error| ErrorData::internal_error(error.to_string(), None))
}

/// One request.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) context: RequestContext<RoleServer>,
    states: Arc<RequestStateCodec>,
    /// Responses of this round and the earlier ones, by the key of their input request.
    responses: Map<String, Value>,
    /// Whether the client sent the state of an earlier round.
    pub(crate) has_state: bool,
    task: Option<TaskContext>,
}

impl Call {
    pub(crate) fn new(
        states: &Arc<RequestStateCodec>,
        context: RequestContext<RoleServer>,
        responses: Option<InputResponses>,
        state: Option<String>,
    ) -> Result<Call, ErrorData> {
        let has_state = state.is_some();
        let mut replies = match state {
            Some(state) => states
                .open_json(&state)
                .map_err(|error| ErrorData::invalid_params(format!("requestState: {error}"), None))?,
            None => Map::new(),
        };
        replies
            .extend(responses.unwrap_or_default().into_iter().filter(|(_, response)| response.is_object()));
        Ok(Call { context, states: states.clone(), responses: replies, has_state, task: None })
    }

    /// The call, continued as `task`.
    pub(crate) fn in_task(mut self, task: TaskContext) -> Call {
        self.task = Some(task);
        self
    }

    pub(crate) fn is_modern(&self) -> bool {
        self.context.protocol_version().is_some_and(|version| !version.has_initialize())
    }

    /// The client's response to one input request.
    pub(crate) async fn ask(&self, key: &str, question: Value) -> Result<Value, Stop> {
        let mut responses = self.ask_all([(key, question)]).await?;
        Ok(responses.remove(0))
    }

    /// The client's responses to `input_requests`, in their order.
    pub(crate) async fn ask_all<const N: usize>(
        &self,
        questions: [(&str, Value); N],
    ) -> Result<Vec<Value>, Stop> {
        if self.task.is_none() && self.is_modern() {
            let open: Map<String, Value> = questions
                .iter()
                .filter(|(key, _)| !self.responses.contains_key(*key))
                .map(|(key, question)| ((*key).to_owned(), question.clone()))
                .collect();
            if !open.is_empty() {
                return Err(self.input_required(open)?);
            }
        }
        try_join_all(questions.into_iter().map(|(key, question)| self.respond(key, question))).await
    }

    async fn respond(&self, key: &str, question: Value) -> Result<Value, Stop> {
        if let Some(response) = self.responses.get(key) {
            return Ok(response.clone());
        }
        match &self.task {
            Some(task) => match task.request_input(key, read::<InputRequest>(question)?).await {
                Ok(response) => Ok(response),
                Err(TaskExit::Error(error)) => Err(error.into()),
                Err(TaskExit::Cancelled) => Err(ErrorData::internal_error("cancelled", None).into()),
            },
            None => {
                let response = self.context.peer.send_request(read::<ServerRequest>(question)?).await;
                let response =
                    response.map_err(|error| ErrorData::internal_error(error.to_string(), None))?;
                Ok(read(response)?)
            }
        }
    }

    fn input_required(&self, open: Map<String, Value>) -> Result<Stop, ErrorData> {
        for question in open.values() {
            let capability = match question["method"].as_str() {
                Some("sampling/createMessage") => "sampling",
                Some("roots/list") => "roots",
                _ => "elicitation",
            };
            if !self.client_has(capability) {
                let needed = read::<ClientCapabilities>(json!({ capability: {} }))?;
                return Err(ErrorData::missing_required_client_capability(needed));
            }
        }
        let state = self.states.seal_json(&self.responses);
        let state = state.map_err(|error| ErrorData::internal_error(error.to_string(), None))?;
        Ok(Stop::Input(InputRequiredResult::new(Some(read(open)?), Some(state))))
    }

    /// Whether the client declared `capability`.
    pub(crate) fn client_has(&self, capability: &str) -> bool {
        let declared = read::<Value>(self.context.client_capabilities()).unwrap_or_default();
        declared.get(capability).is_some()
    }

    /// Sends `text` as a log message, if the client requested log messages.
    pub(crate) async fn log(&self, text: &str) {
        if !self.is_modern() || self.context.meta.log_level().is_some() {
            self.notify(
                json!({ "method": "notifications/message", "params": { "level": "info", "data": text } }),
            )
            .await;
        }
    }

    /// Reports `done` of 100 as progress, if the client sent a progress token.
    pub(crate) async fn progress(&self, done: u32) {
        if let Some(token) = self.context.meta.get_progress_token() {
            let params = json!({ "progressToken": token, "progress": done, "total": 100 });
            self.notify(json!({ "method": "notifications/progress", "params": params })).await;
        }
    }

    async fn notify(&self, notification: Value) {
        if let Ok(notification) = read::<ServerNotification>(notification) {
            // An error: the client has disconnected, and the SDK cancels the call.
            let _ = self.context.peer.send_notification(notification).await;
        }
    }
}
