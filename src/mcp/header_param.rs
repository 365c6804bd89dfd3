//! Tool parameters that a modern client repeats in `Mcp-Param-*` headers: those annotated `x-mcp-header` in
//! the input schema.

use std::borrow::Cow;

use serde_json::Value;

use super::raw_json::text_of;
use super::scan::{DEPTH_MAX, MEMBERS_MAX, MemberRanges, scan};
use super::spelling::{are_alike, second_spelling};
use super::{RawJson, RawObject, RpcError};

/// Deepest nesting of an input schema that is searched for annotations.
const SCHEMA_DEPTH_MAX: usize = 16;

/// One annotated parameter of a tool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderParam {
    /// Path of the value in `arguments`: property names from the outside in.
    pub path: Vec<String>,
    /// Header name after `Mcp-Param-`.
    pub header: String,
    /// Other properties of the schema that look like one on the path, with their depth.
    lookalikes: Vec<(usize, String)>,
}

/// The value of an annotated parameter, as a header repeats it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderArgument {
    /// The content of a string, otherwise the JSON text.
    pub text: String,
    /// Whether it is a number, which has more than one form.
    pub is_number: bool,
}

impl HeaderParam {
    /// Its value in the `params` of a call; `None` if it is absent, `null`, an array or an object. The check
    /// of a client's header and the header for the upstream both come from here. Only the path is read.
    ///
    /// # Errors
    /// -32602 under 400 if two JSON readers could find different values.
    pub fn argument(&self, params: &RawObject) -> Result<Option<HeaderArgument>, RpcError> {
        let Some(mut json) = params.get("arguments").map(RawJson::get) else { return Ok(None) };
        for depth in 0..self.path.len() {
            let Some(inner) = self.member(json, depth)? else { return Ok(None) };
            json = inner;
        }
        Ok(match json.bytes().next() {
            Some(b'{' | b'[' | b'n') | None => None,
            Some(b'"') => {
                let text = text_of(json).ok_or_else(|| self.unreadable("is not valid Unicode"))?;
                Some(HeaderArgument { text: text.into_owned(), is_number: false })
            }
            Some(first) => {
                Some(HeaderArgument { text: json.to_owned(), is_number: !matches!(first, b't' | b'f') })
            }
        })
    }

    /// The member of `json` that the path names at `depth`.
    fn member<'a>(&self, json: &'a str, depth: usize) -> Result<Option<&'a str>, RpcError> {
        let (wanted, mut ranges, mut found) = (&self.path[depth], MemberRanges::new(), None);
        let scanned =
            scan(json, DEPTH_MAX, |scanner| scanner.members(&mut ranges, |scanner, _| scanner.value()));
        if scanned.is_err() || ranges.len() > MEMBERS_MAX {
            return Err(self.unreadable(&format!("is in an object with more than {MEMBERS_MAX} members")));
        }
        for range in &ranges {
            let name = text_of(&json[range.name.clone()]);
            let name = name.ok_or_else(|| self.unreadable("is beside a name that is not valid Unicode"))?;
            if name == *wanted {
                if found.replace(&json[range.value.clone()]).is_some() {
                    return Err(self.unreadable("is given more than once"));
                }
            } else if are_alike(&name, wanted) && !self.lookalikes.contains(&(depth, name.to_string())) {
                let path: String = self.path[..depth].iter().flat_map(|name| [".", name]).collect();
                return Err(second_spelling(&format!("params.arguments{path}"), &name, wanted));
            }
        }
        Ok(found)
    }

    fn unreadable(&self, reason: &str) -> RpcError {
        let (path, header) = (self.path.join("."), &self.header);
        let repeated =
            if header.is_empty() { String::new() } else { format!(", which Mcp-Param-{header} repeats,") };
        let text = format!("params.arguments.{path}{repeated} {reason}");
        RpcError::invalid_params(text).with_status(400)
    }
}

/// The argument `name` in the `params` of a call, if it is a string.
///
/// # Errors
/// -32602 under 400 if two JSON readers could find different values.
pub fn text_argument<'a>(params: &'a RawObject, name: &str) -> Result<Option<Cow<'a, str>>, RpcError> {
    let Some(arguments) = params.get("arguments").filter(|json| json.get().starts_with('{')) else {
        return Ok(None);
    };
    let param = HeaderParam { path: vec![name.to_owned()], ..HeaderParam::default() };
    Ok(param.member(arguments.get(), 0)?.filter(|json| json.starts_with('"')).and_then(text_of))
}

/// The annotated parameters of a tool, from its raw definition.
#[must_use]
pub fn header_params(tool: &RawJson) -> Vec<HeaderParam> {
    if !tool.get().contains("x-mcp-header") {
        return Vec::new();
    }
    let schema = tool.to_object().ok().and_then(|tool| tool.read("inputSchema").ok()?);
    let mut found = Vec::new();
    collect(&schema.unwrap_or_default(), &HeaderParam::default(), &mut found);
    found
}

/// Adds the annotated properties of `schema`, which is at the path of `outer`.
fn collect(schema: &Value, outer: &HeaderParam, found: &mut Vec<HeaderParam>) {
    let depth = outer.path.len();
    let Some(properties) = schema.get("properties").and_then(Value::as_object) else { return };
    for (name, property) in properties.iter().filter(|_| depth <= SCHEMA_DEPTH_MAX) {
        let header = property.get("x-mcp-header").and_then(Value::as_str);
        if header.is_none() && property.get("properties").is_none() {
            continue;
        }
        let mut param = outer.clone();
        param.path.push(name.clone());
        let alike = properties.keys().filter(|other| *other != name && are_alike(other, name));
        param.lookalikes.extend(alike.map(|other| (depth, other.clone())));
        found.extend(header.map(|header| HeaderParam { header: header.to_owned(), ..param.clone() }));
        collect(property, &param, found);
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
    fn only_the_annotated_path_is_read_and_it_has_one_reading() {
        let tool =
            r#"{"inputSchema":{"properties":{"to":{"properties":{"id":{"x-mcp-header":"Id"},"_id":{}}}}}}"#;
        let param = header_params(&RawJson::parse(tool).unwrap()).remove(0);
        let read = |arguments: &str| {
            let params = RawObject::parse(&format!(r#"{{"arguments":{arguments}}}"#)).unwrap();
            param
                .argument(&params)
                .map(|argument| argument.map(|argument| argument.text))
                .map_err(|error| error.code)
        };
        for beside in [r#""n":1e999"#, r#""n":"\ud800""#, r#""n":1,"n":2"#, r#""_id":"b""#] {
            assert_eq!(
                read(&format!(r#"{{"to":{{"id":"a",{beside}}}}}"#)),
                Ok(Some("a".to_owned())),
                "{beside}"
            );
        }
        for absent in ["{}", "7", r#"{"to":"a"}"#, r#"{"to":{"id":[1]}}"#] {
            assert_eq!(read(absent), Ok(None), "{absent}");
        }
        let many: String = (0..MEMBERS_MAX).map(|n| format!(r#""k{n}":1,"#)).collect();
        for ambiguous in [
            r#"{"to":{"id":"a","id":"b"}}"#,
            r#"{"to":{"id":"a","\u0069d":"b"}}"#,
            r#"{"to":{"ID":"b"}}"#,
            r#"{"to":{"id":"a"},"To":{"id":"b"}}"#,
            r#"{"to":{"id":"\ud800"}}"#,
            &format!(r#"{{"x":1,{many}"to":{{"id":"a"}}}}"#),
        ] {
            assert_eq!(read(ambiguous), Err(-32602), "{ambiguous}");
        }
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
