//! Facts of the catalog about a request: whether it is offered, and whether it could be sent twice.

use crate::mcp::{Catalog, Era, ListKind, Method};
use crate::router::Resolved;

/// Whether clients of `era` may send `method`, according to the protocol and to `catalog`.
pub(super) fn offered(catalog: &Catalog, era: Era, method: &Method) -> bool {
    method.is_in(era) && method.capability().is_none_or(|name| catalog.capabilities.0.get(name).is_some())
}

/// Whether the capability `name` has the flag `flag`: `tools.listChanged`, `resources.subscribe`, ...
pub(super) fn has_flag(catalog: &Catalog, name: &str, flag: &str) -> bool {
    let capability = catalog.capabilities.0.object(name);
    capability.is_some_and(|members| members.get(flag).is_some_and(|value| value.get() == "true"))
}

/// Whether `target` is a tool that is declared to be idempotent.
pub(super) fn may_be_repeated(target: &Resolved) -> bool {
    let Some((_, exposed)) = target.name().filter(|(name, _)| name.kind == ListKind::Tools) else {
        return false;
    };
    let tool = target.catalog().tools.items.iter().find(|tool| *tool.key == *exposed);
    tool.is_some_and(|tool| tool.has_hint("idempotentHint") || tool.has_hint("readOnlyHint"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::ServerCapabilities;

    #[test]
    fn a_method_without_its_capability_does_not_exist() {
        let capabilities =
            crate::mcp::RawObject::parse(r#"{"tools":{"listChanged":true},"resources":{}}"#).unwrap();
        let catalog = Catalog { capabilities: ServerCapabilities(capabilities), ..Catalog::default() };
        for (method, there) in [
            ("tools/call", true),
            ("resources/templates/list", true),
            ("prompts/list", false),
            ("completion/complete", false),
            ("logging/setLevel", false),
            ("tasks/get", true),
            ("ping", true),
        ] {
            assert_eq!(offered(&catalog, Era::Legacy, &method.into()), there, "{method}");
        }
        assert!(has_flag(&catalog, "tools", "listChanged"));
        assert!(!has_flag(&catalog, "resources", "subscribe"));
        assert!(!has_flag(&catalog, "prompts", "listChanged"));
    }
}
