//! The warning about tool names that the APIs of models reject.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::mcp::Catalog;

/// Longest name of a tool that the APIs of models take.
const MODEL_NAME_MAX: usize = 64;

/// Whether the APIs of models take `name` for a tool: letters, digits, `_` and `-`, at most 64.
fn is_for_models(name: &str) -> bool {
    name.len() <= MODEL_NAME_MAX && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
}

/// Logs once which of the tools in `catalogs` have names that the APIs of models reject.
pub(super) fn warn_of_names(catalogs: &[Arc<Catalog>]) {
    let names = catalogs.iter().flat_map(|catalog| catalog.tools.items.iter()).map(|tool| &tool.key);
    let refused: BTreeSet<_> = names.filter(|name| !is_for_models(name)).collect();
    if let Some(first) = refused.first() {
        let tools = refused.len();
        tracing::warn!(
            tools,
            %first,
            "a tool name is too long for many models: at most 64 letters, digits, _ and -. Set a \
             shorter upstream.prefix"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn models_refuse_dots_and_more_than_64_characters() {
        let names = [("a__b-c_9", true), ("a.b", false), (&"x".repeat(64), true), (&"x".repeat(65), false)];
        for (name, is_taken) in names {
            assert_eq!(is_for_models(name), is_taken, "{name}");
        }
    }
}
