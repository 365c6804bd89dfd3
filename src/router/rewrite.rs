//! Names in the messages of one provider, as its clients know them: URIs of resources and ids of tasks.
//!
//! Several providers may have the same URI. With the provider's prefix each one leads back to where it came
//! from: in links, in embedded resources, in notifications, and where a tool names the page of its MCP App.

use std::sync::Arc;

use super::owner::Owner;
use super::task_ids::TaskIdRole;
use super::task_key::Purpose;
use super::task_memory::TaskMemory;
use crate::mcp::{Caller, ListKind, Method, Names, RawJson, RawObject, raw};

/// The names of one provider.
pub(super) struct ProviderNames {
    /// Its name in the ids of tasks.
    pub(super) name: String,
    pub(super) prefix: Option<Arc<str>>,
    pub(super) memory: Arc<TaskMemory>,
}

impl Names for ProviderNames {
    fn expose(&self, caller: &Caller, method: &Method, mut params: RawObject) -> RawObject {
        if let (Method::ResourceUpdated, Some(prefix)) = (method, &self.prefix) {
            // A client may have subscribed under the provider's own name.
            let has_own = |uri: &str| caller.session.as_ref().is_some_and(|session| session.subscribes(uri));
            if let Some(uri) = params.text("uri").filter(|uri| !has_own(uri)) {
                params.set("uri", raw(&exposed_uri(prefix, &uri)));
            }
        }
        if let Some(prefix) = &self.prefix {
            expose_links(prefix, &mut params);
        }
        let role = if method.tells_of_task() { TaskIdRole::IsTask } else { TaskIdRole::CameOf };
        let owner = Owner::of(caller);
        role.expose(&mut params, &|upstream_name| {
            self.memory.key.seal(Purpose::Task, &owner, &self.name, upstream_name)
        });
        params
    }
}

/// The URI `upstream_name` of the provider with this prefix, as clients see it.
pub(super) fn exposed_uri(prefix: &str, upstream_name: &str) -> String {
    ListKind::Resources.prefixed(prefix, upstream_name)
}

/// `result` of the provider with this prefix, in which each resource has the name that leads back to it.
pub(super) fn with_links(prefix: Option<&str>, result: RawJson) -> RawJson {
    let Some(prefix) = prefix.filter(|_| names_resources(&result)) else { return result };
    let Ok(mut members) = result.to_object() else { return result };
    expose_links(prefix, &mut members);
    members.to_raw()
}

/// Members that hold resources, or messages with resources: one object or many. `result` is the outcome of a
/// task. The structured content of a tool is its own.
const HOLDERS: [&str; 6] = ["content", "contents", "messages", "resource", "resources", "result"];

/// Gives each resource in `message` the name that leads back to the provider with this prefix.
pub(super) fn expose_links(prefix: &str, message: &mut RawObject) {
    expose_app(prefix, message);
    let expose = |held: &mut RawObject| {
        if let Some(uri) = held.text("uri") {
            held.set("uri", raw(&exposed_uri(prefix, &uri)));
        }
        expose_links(prefix, held);
    };
    for key in HOLDERS {
        if !message.get(key).is_some_and(names_resources) {
            continue;
        }
        if let Ok(Some(mut held)) = message.read::<RawObject>(key) {
            expose(&mut held);
            message.set(key, held.to_raw());
        } else if let Ok(Some(mut held)) = message.read::<Vec<RawObject>>(key) {
            held.iter_mut().for_each(expose);
            message.set(key, raw(&held));
        }
    }
}

/// Gives the page that the `_meta` of `holder` names the URI that leads back to the provider with this prefix.
pub(super) fn expose_app(prefix: &str, holder: &mut RawObject) {
    let expose = |members: &mut RawObject, key: &str| {
        let uri = members.text(key).map(|uri| exposed_uri(prefix, &uri));
        uri.map(|uri| members.set(key, raw(&uri))).is_some()
    };
    let Some(mut meta) = holder.object("_meta") else { return };
    let mut is_changed = expose(&mut meta, "ui/resourceUri") | expose(&mut meta, "openai/outputTemplate");
    if let Some(mut ui) = meta.object("ui")
        && expose(&mut ui, "resourceUri")
    {
        meta.set("ui", ui.to_raw());
        is_changed = true;
    }
    if is_changed {
        holder.set("_meta", meta.to_raw());
    }
}

/// Whether `text` may have a member `uri` or `resourceUri`.
fn names_resources(text: &RawJson) -> bool {
    text.get().contains("ri\"")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_resource_in_a_result_leads_back_to_its_provider() {
        let link = json!({ "type": "resource_link", "uri": "m://1", "name": "n" });
        let embedded = json!({ "type": "resource", "resource": { "uri": "m://2", "text": "uri" } });
        let text = json!({ "type": "text", "text": "m://1 \"uri\"" });
        let exposed_link = json!({ "type": "resource_link", "uri": "a+m://1", "name": "n" });
        let exposed_embedded = json!({ "type": "resource", "resource": { "uri": "a+m://2", "text": "uri" } });
        let structured = json!({ "structuredContent": { "uri": "m://1" } });
        for (upstream_name, exposed) in [
            (
                json!({ "content": [link, text, embedded] }),
                json!({ "content": [exposed_link, text, exposed_embedded] }),
            ),
            (json!({ "contents": [{ "uri": "m://3" }] }), json!({ "contents": [{ "uri": "a+m://3" }] })),
            (
                json!({ "messages": [{ "content": embedded }, { "content": [link] }] }),
                json!({ "messages": [{ "content": exposed_embedded }, { "content": [exposed_link] }] }),
            ),
            (structured.clone(), structured),
        ] {
            let result = with_links(Some("a"), raw(&upstream_name));
            assert_eq!(serde_json::from_str::<serde_json::Value>(result.get()).unwrap(), exposed);
            assert_eq!(with_links(None, raw(&upstream_name)).get(), raw(&upstream_name).get());
        }
    }
}
