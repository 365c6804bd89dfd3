//! Requests about tasks: finds their owner, and hides the tasks of other clients.
//!
//! Clients may share an upstream, which names its tasks as it likes. So clients never see these ids: they get
//! [sealed ones](super::task_key). An id that is not sealed is unknown, and reaches no upstream.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::json;

use super::owner::Owner;
use super::request::RoutedRequest;
use super::rewrite::{expose_links, with_links};
use super::task_ids::TaskIdRole;
use super::task_key::{Purpose, TaskKey};
use super::task_memory::TaskMemory;
use crate::mcp::{
    CallResult, Caller, Era, Method, Provider, RELATED_TASK, RawJson, RawObject, Request, RpcError,
    TASKS_EXTENSION, TaskName, created_task, may_name_task, raw,
};

/// The tasks of all providers.
pub(super) struct Tasks {
    pub(super) memory: Arc<TaskMemory>,
    pub(super) providers: Arc<[Arc<dyn Provider>]>,
}

impl Tasks {
    /// A legacy session ended: its tasks no longer have an owner.
    pub(super) fn session_ended(&self, session_key: &str) {
        self.memory.created.forget(&Owner::session(session_key));
    }

    /// A result of the provider in `index`, with sealed task ids for this caller. A task that it creates
    /// belongs to the caller.
    pub(super) fn expose(&self, routed: &RoutedRequest<'_>, index: usize, result: RawJson) -> RawJson {
        if !may_name_task(&result) {
            return result;
        }
        let Ok(mut members) = result.to_object() else { return result };
        let (owner, upstream) = (Owner::of(routed.caller), self.providers[index].name());
        let role = TaskIdRole::in_result_of(&routed.request.method);
        let has_ended = routed.caller.session.as_ref().is_some_and(|session| session.ended().is_cancelled());
        if role == TaskIdRole::MayCreate
            && owner.is_somebody()
            && !has_ended
            && let Some(task) = created_task(&members)
            && let Some(upstream_id) = task.text("taskId")
        {
            self.memory.created.note(&owner, upstream, &upstream_id);
        }
        role.expose(&mut members, &|upstream_id| self.seal(&owner, index, upstream_id));
        members.to_raw()
    }

    /// Serves a `tasks/*` request.
    ///
    /// # Errors
    /// The provider's own error; -32602 for a task that is unknown or belongs to another client; -32601 if no
    /// provider has tasks, or the revision lacks the method; -32021 for a modern client without the
    /// extension.
    pub(super) async fn serve(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let (method, era) = (&routed.request.method, routed.caller.era());
        if !(0..self.providers.len()).any(|index| routed.supports_tasks(index)) {
            return Err(RpcError::method_not_found(era, method));
        }
        if *method == Method::TasksList {
            return self.list(routed).await;
        }
        if era == Era::Modern
            && is_known(era, method)
            && !routed.caller.capabilities.has_under("extensions", TASKS_EXTENSION)
        {
            return Err(RpcError::capability_missing(&json!({ "extensions": { TASKS_EXTENSION: {} } })));
        }
        match routed.request.params.text("taskId") {
            Some(id) if TaskKey::is_sealed(&id) => {
                let is_reached =
                    |(index, _): &(usize, _)| routed.merged.rights.reach(self.providers[*index].name());
                let (index, upstream_id) =
                    self.open(routed.caller, &id).filter(is_reached).ok_or_else(|| unknown(&id))?;
                let mut request = Cow::Borrowed(routed.request);
                request.to_mut().params.set("taskId", raw(&upstream_id));
                self.open_related(routed.caller, index, &mut request)?;
                let result = self.providers[index].serve(&request, routed.caller, routed.responder).await?;
                Ok(self.expose(routed, index, with_links(self.providers[index].prefix(), result)))
            }
            _ if !is_known(era, method) => Err(RpcError::method_not_found(era, method)),
            Some(id) => Err(unknown(&id)),
            None => Err(RpcError::invalid_params("taskId is missing or not a string")),
        }
    }

    /// Puts the upstream's own id into the related task of `request`, which goes to the provider in `index`.
    /// Servers deliver the messages of such a request to the owner of that task.
    ///
    /// # Errors
    /// -32602 if it is not a task of this caller at that provider.
    pub(super) fn open_related(
        &self,
        caller: &Caller,
        index: usize,
        request: &mut Cow<'_, Request>,
    ) -> Result<(), RpcError> {
        let meta = request.meta.has_others.then(|| request.params.object("_meta")).flatten();
        let Some(mut meta) = meta.filter(|meta| meta.present(RELATED_TASK).is_some()) else { return Ok(()) };
        let mut related = meta.object(RELATED_TASK).unwrap_or_default();
        let id = related.text("taskId").unwrap_or_default().into_owned();
        let own = self.open(caller, &id).filter(|(at, _)| *at == index).ok_or_else(|| unknown(&id))?;
        related.set("taskId", raw(&own.1));
        meta.set(RELATED_TASK, related.to_raw());
        request.to_mut().params.set("_meta", meta.to_raw());
        Ok(())
    }

    /// The id by which `owner` knows a task of the provider in `index`.
    pub(super) fn seal(&self, owner: &Owner, index: usize, upstream_id: &str) -> String {
        let key = &self.memory.key;
        key.seal(Purpose::Task, owner, &key.name_of(&*self.providers[index]), upstream_id)
    }

    /// Index of the upstream and its own id, if `id` is sealed for this caller and this node can serve it.
    fn open(&self, caller: &Caller, id: &str) -> Option<(usize, String)> {
        let (upstream, upstream_id) = self.memory.key.open(Purpose::Task, &Owner::of(caller), id)?;
        let index =
            self.providers.iter().position(|provider| self.memory.key.name_of(&**provider) == upstream);
        Some((index?, upstream_id))
    }

    /// Index of the provider `name`.
    pub(super) fn index(&self, name: &str) -> Option<usize> {
        self.providers.iter().position(|provider| provider.name() == name)
    }

    /// The task that `id` names for this caller, to compare events with.
    pub(super) fn name(&self, caller: &Caller, id: &str) -> Option<TaskName> {
        let (index, upstream_id) = self.open(caller, id)?;
        Some(TaskName { upstream: self.providers[index].name().into(), upstream_id: upstream_id.into() })
    }

    /// The params of a notification about `task`, with the names that this caller knows.
    pub(super) fn params_for(&self, caller: &Caller, task: &TaskName, params: &RawJson) -> RawObject {
        let mut members = params.to_object().unwrap_or_default();
        let Some(index) = self.index(&task.upstream) else { return RawObject::new() };
        let owner = Owner::of(caller);
        TaskIdRole::IsTask.expose(&mut members, &|upstream_id| self.seal(&owner, index, upstream_id));
        if let Some(prefix) = self.providers[index].prefix() {
            expose_links(prefix, &mut members);
        }
        members
    }
}

/// One text for all causes, so that an attacker cannot learn which one it was.
fn unknown(id: &str) -> RpcError {
    RpcError::invalid_params(format!("unknown task {id:?}"))
}

fn is_known(era: Era, method: &Method) -> bool {
    !matches!(method, Method::Other(_)) && method.is_in(era)
}
