//! Tool parameters that a modern client repeats in `Mcp-Param-*` headers: those annotated `x-mcp-header` in
//! the input schema.

use serde_json::Value;

use super::raw_json::RawJson;

/// Deepest nesting of an input schema that is searched for annotations.
const SCHEMA_DEPTH_MAX: usize = 16;

/// One annotated parameter of a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderParam {
    /// Path of the value in `arguments`: property names from the outside in.
    pub path: Vec<String>,
    /// Header name after `Mcp-Param-`.
    pub header: String,
}

/// The annotated parameters of a tool, from its raw definition.
#[must_use]
pub fn header_params(tool: &RawJson) -> Vec<HeaderParam> {
    if !tool.get().contains("x-mcp-header") {
        return Vec::new();
    }
    let schema = tool.to_object().ok().and_then(|tool| tool.read("inputSchema").ok()?);
    let mut found = Vec::new();
    collect(&schema.unwrap_or_default(), &mut Vec::new(), &mut found);
    found
}

fn collect(schema: &Value, path: &mut Vec<String>, found: &mut Vec<HeaderParam>) {
    if path.len() > SCHEMA_DEPTH_MAX {
        return;
    }
    let Some(properties) = schema.get("properties").and_then(Value::as_object) else { return };
    for (name, property) in properties {
        path.push(name.clone());
        if let Some(header) = property.get("x-mcp-header").and_then(Value::as_str) {
            found.push(HeaderParam { path: path.clone(), header: header.to_owned() });
        }
        collect(property, path, found);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_at_the_deepest_allowed_nesting() {
        let schema = r#"{"x-mcp-header":"H","properties":{"p":"#.repeat(30) + "{}" + &"}}".repeat(30);
        let tool = RawJson::parse(format!(r#"{{"inputSchema":{schema}}}"#)).unwrap();
        assert_eq!(header_params(&tool).len(), SCHEMA_DEPTH_MAX + 1);
    }

    #[test]
    fn annotated_parameters_are_found_in_nested_objects() {
        let tool = r#"{"name":"t","inputSchema":{"type":"object","properties":{
            "region":{"type":"string","x-mcp-header":"Region"},
            "deep":{"type":"object","properties":{"key":{"type":"string","x-mcp-header":"Key"}}},
            "plain":{"type":"string"}}}}"#;
        let found = header_params(&RawJson::parse(tool.to_owned()).unwrap());
        let found: Vec<_> = found.iter().map(|p| (p.path.join("."), p.header.as_str())).collect();
        assert_eq!(found, [("deep.key".to_owned(), "Key"), ("region".to_owned(), "Region")]);
    }
}
