//! Names in the messages of one provider, as its clients know them: URIs of resources and ids of tasks.
//!
//! Several providers may have the same URI. With the provider's prefix each one leads back to where it came
//! from: in links, in embedded resources, and in notifications.

use std::sync::Arc;

use super::names::prefixed;
use super::owner::Owner;
use super::task_ids::Says;
use super::task_key::Purpose;
use super::task_memory::TaskMemory;
use crate::mcp::{Caller, ListKind, Method, Names, RawJson, RawObject, raw};

/// The names of one provider.
pub(super) struct ProviderNames {
    pub(super) name: Arc<str>,
    pub(super) prefix: Option<Arc<str>>,
    pub(super) memory: Arc<TaskMemory>,
}

impl Names for ProviderNames {
    fn shown(&self, caller: &Caller, method: &Method, mut params: RawObject) -> RawObject {
        if let (Method::ResourceUpdated, Some(prefix)) = (method, &self.prefix) {
            // A client may have subscribed under the provider's own name.
            let has_own = |uri: &str| caller.session.as_ref().is_some_and(|session| session.subscribes(uri));
            if let Some(uri) = params.text("uri").filter(|uri| !has_own(uri)) {
                params.set("uri", raw(&shown_uri(prefix, &uri)));
            }
        }
        if let Some(prefix) = &self.prefix {
            show_links(prefix, &mut params);
        }
        let says = if method.tells_of_task() { Says::IsTask } else { Says::CameOf };
        let owner = Owner::of(caller);
        says.show(&mut params, &|own| self.memory.key.seal(Purpose::Task, &owner, &self.name, own));
        params
    }
}

/// The URI `own` of the provider with this prefix, as clients see it.
pub(super) fn shown_uri(prefix: &str, own: &str) -> String {
    prefixed(ListKind::Resources, prefix, own)
}

/// `result` of the provider with this prefix, in which each resource has the name that leads back to it.
pub(super) fn with_links(prefix: Option<&str>, result: RawJson) -> RawJson {
    let Some(prefix) = prefix.filter(|_| names_resources(&result)) else { return result };
    let Ok(mut members) = result.to_object() else { return result };
    show_links(prefix, &mut members);
    members.to_raw()
}

/// Members that hold resources, or messages with resources: one object or many. `result` is the outcome of a
/// task. The structured content of a tool is its own.
const HOLDERS: [&str; 6] = ["content", "contents", "messages", "resource", "resources", "result"];

/// Gives each resource in `message` the name that leads back to the provider with this prefix.
pub(super) fn show_links(prefix: &str, message: &mut RawObject) {
    let show = |held: &mut RawObject| {
        if let Some(uri) = held.text("uri") {
            held.set("uri", raw(&shown_uri(prefix, &uri)));
        }
        show_links(prefix, held);
    };
    for key in HOLDERS {
        if !message.get(key).is_some_and(names_resources) {
            continue;
        }
        if let Ok(Some(mut held)) = message.read::<RawObject>(key) {
            show(&mut held);
            message.set(key, held.to_raw());
        } else if let Ok(Some(mut held)) = message.read::<Vec<RawObject>>(key) {
            held.iter_mut().for_each(show);
            message.set(key, raw(&held));
        }
    }
}

fn names_resources(text: &RawJson) -> bool {
    text.get().contains("\"uri\"")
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
        let shown_link = json!({ "type": "resource_link", "uri": "a+m://1", "name": "n" });
        let shown_embedded = json!({ "type": "resource", "resource": { "uri": "a+m://2", "text": "uri" } });
        let structured = json!({ "structuredContent": { "uri": "m://1" } });
        for (own, shown) in [
            (
                json!({ "content": [link, text, embedded] }),
                json!({ "content": [shown_link, text, shown_embedded] }),
            ),
            (json!({ "contents": [{ "uri": "m://3" }] }), json!({ "contents": [{ "uri": "a+m://3" }] })),
            (
                json!({ "messages": [{ "content": embedded }, { "content": [link] }] }),
                json!({ "messages": [{ "content": shown_embedded }, { "content": [shown_link] }] }),
            ),
            (structured.clone(), structured),
        ] {
            let result = with_links(Some("a"), raw(&own));
            assert_eq!(serde_json::from_str::<serde_json::Value>(result.get()).unwrap(), shown);
            assert_eq!(with_links(None, raw(&own)).get(), raw(&own).get());
        }
    }
}
