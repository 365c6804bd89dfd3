//! `tasks/list` over all providers: a client sees the tasks that it created through this node, page by page.
//!
//! One provider after the other; our cursor, sealed, names the provider and holds its own cursor. A provider
//! that fails is left out rather than hiding the others' tasks.

use std::borrow::Cow;

use super::by_task::Tasks;
use super::created::Mine;
use super::listing::PAGE_ITEMS_MAX;
use super::owner::Owner;
use super::request::RoutedRequest;
use super::task_ids::TaskIdRole;
use super::task_key::Purpose;
use crate::mcp::{CallResult, Era, Method, RawJson, RawObject, RpcError, code, raw};

/// Most pages that are read from providers for one client page. If all tasks of an upstream belong to
/// others, it must neither hold one request for ever nor send the client through hundreds of empty pages.
const PAGES_MAX: usize = 16;

/// Start of the next page.
struct At {
    index: usize,
    cursor: Option<String>,
}

/// One page in the making.
#[derive(Default)]
struct Page {
    /// The first response, whose unknown members are kept.
    first: Option<RawObject>,
    tasks: Vec<RawJson>,
}

impl Page {
    fn finish(self, next: Option<String>) -> RawJson {
        let mut result = self.first.unwrap_or_default();
        result.set("tasks", raw(&self.tasks));
        result.remove("nextCursor");
        if let Some(next) = next {
            result.set("nextCursor", raw(&next));
        }
        result.to_raw()
    }
}

impl Tasks {
    /// # Errors
    /// For a client without an identity; -32602 for an invalid cursor; the last provider's error if none
    /// responded.
    pub(super) async fn list(&self, routed: &RoutedRequest<'_>) -> CallResult {
        let owner = Owner::of(routed.caller);
        if !owner.is_somebody() {
            return Err(ownerless(routed.caller.era()));
        }
        let mut at = self.begin(routed, &owner)?;
        let (mine, mut page, mut failed) = (self.memory.created.of(&owner), Page::default(), None);
        let mut calls = 0;
        while let Some(index) = (at.index..self.providers.len()).find(|index| routed.supports_tasks(*index)) {
            if index != at.index {
                at = At { index, cursor: None };
            }
            if calls == PAGES_MAX || page.tasks.len() >= PAGE_ITEMS_MAX {
                return Ok(page.finish(Some(self.cursor(&owner, &at))));
            }
            calls += 1;
            let next = match self.call(routed, &at).await {
                Ok(response) => self.take(&mut page, &owner, &mine, index, response),
                Err(error) if error.code == code::INVALID_PARAMS && at.cursor.is_some() => return Err(error),
                Err(error) => {
                    let (provider, reason) = (self.providers[index].name(), &error.message);
                    tracing::debug!(provider, ?reason, "cannot list the tasks of an upstream");
                    failed = Some(error);
                    None
                }
            };
            at = At { index: if next.is_some() { index } else { index + 1 }, cursor: next };
        }
        match failed {
            Some(error) if page.first.is_none() => Err(error),
            _ => Ok(page.finish(None)),
        }
    }

    fn begin(&self, routed: &RoutedRequest<'_>, owner: &Owner) -> Result<At, RpcError> {
        let given = routed.request.params.read::<String>("cursor");
        let given = given.map_err(|error| RpcError::invalid_params(format!("cursor: {error}")))?;
        let Some(given) = given else { return Ok(At { index: 0, cursor: None }) };
        let open = self.memory.key.open(Purpose::Cursor, owner, &given);
        let at = open.and_then(|(name, sealed)| {
            let cursor = sealed.strip_prefix('=').map(ToOwned::to_owned);
            Some(At { index: self.index(&name)?, cursor })
        });
        at.ok_or_else(|| RpcError::invalid_params(format!("unknown cursor {given:?}")))
    }

    fn cursor(&self, owner: &Owner, at: &At) -> String {
        let cursor = at.cursor.as_ref().map(|cursor| format!("={cursor}")).unwrap_or_default();
        self.memory.key.seal(Purpose::Cursor, owner, self.providers[at.index].name(), &cursor)
    }

    async fn call(&self, routed: &RoutedRequest<'_>, at: &At) -> Result<RawObject, RpcError> {
        let mut request = Cow::Borrowed(routed.request);
        self.open_related(routed.caller, at.index, &mut request)?;
        let mut request = request.into_owned();
        request.params.remove("cursor");
        if let Some(cursor) = &at.cursor {
            request.params.set("cursor", raw(cursor));
        }
        let provider = &self.providers[at.index];
        let result = provider.serve(&request, routed.caller, routed.responder).await?;
        result
            .to_object()
            .map_err(|error| RpcError::internal(format!("{:?}: tasks/list: {error}", provider.name())))
    }

    /// Adds the owner's tasks from `response`; returns the provider's cursor if there are more.
    fn take(
        &self,
        page: &mut Page,
        owner: &Owner,
        mine: &Mine,
        index: usize,
        response: RawObject,
    ) -> Option<String> {
        let name = self.providers[index].name();
        for mut task in response.read::<Vec<RawObject>>("tasks").ok().flatten().unwrap_or_default() {
            if task.text("taskId").is_some_and(|upstream_id| mine.has(name, &upstream_id)) {
                TaskIdRole::IsTask.expose(&mut task, &|upstream_id| self.seal(owner, index, upstream_id));
                page.tasks.push(task.to_raw());
            }
        }
        let next = response.text("nextCursor").map(String::from);
        page.first.get_or_insert(response);
        next
    }
}

/// Without an owner the list is empty; revision 2026-07-28 does not have this method.
fn ownerless(era: Era) -> RpcError {
    let reason =
        format!("{} lists the tasks of one client, so it needs a session or credentials", Method::TasksList);
    match era {
        Era::Legacy => RpcError::invalid_params(reason),
        Era::Modern => RpcError { message: reason, ..RpcError::method_not_found(era, &Method::TasksList) },
    }
}
