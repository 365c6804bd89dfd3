//! Results for clients of older revisions, which reject a whole result for one kind of content that they do not
//! know. Such content gets a form that they have, and says the same.

use serde_json::Value;

use super::{RawJson, RawObject, Version, raw};

/// The first revision with audio.
const AUDIO_SINCE: &str = "2025-03-26";
/// The first revision with links to resources and with structured content.
const LINKS_SINCE: &str = "2025-06-18";
/// Members that every kind of content has.
const COMMON: [&str; 2] = ["annotations", "_meta"];

/// The `result` of a tool or a prompt as a client of `version` takes it.
#[must_use]
pub fn fit(version: Version, result: RawJson) -> RawJson {
    let has = |word| result.get().contains(word);
    if version.as_str() >= LINKS_SINCE
        || !["resource_link", "\"audio\"", "structuredContent"].into_iter().any(has)
    {
        return result;
    }
    let Ok(mut members) = result.to_object() else { return result };
    if let Ok(Some(mut messages)) = members.read::<Vec<RawObject>>("messages") {
        messages.iter_mut().for_each(|message| fit_content(version, message));
        members.set("messages", raw(&messages));
    }
    if !blocks(&members).iter().any(|block| block.get("text").is_some()) {
        say_as_text(&mut members);
    }
    fit_content(version, &mut members);
    members.to_raw()
}

/// Adds the structured content of `result` to its content as text, unless that is there.
pub fn say_as_text(result: &mut RawObject) {
    let Some(structured) = result.present("structuredContent") else { return };
    let value = serde_json::from_str::<Value>(structured.get()).ok();
    let says_it = |text: &str| {
        structured.text().as_deref() == Some(text)
            || value.is_some() && serde_json::from_str(text).ok() == value
    };
    let mut content = blocks(result);
    if !content.iter().filter_map(|block| block.text("text")).any(|text| says_it(&text)) {
        content.push(block("text", "text", raw(structured.get())));
        result.set("content", raw(&content));
    }
}

fn blocks(holder: &RawObject) -> Vec<RawObject> {
    holder.read("content").ok().flatten().unwrap_or_default()
}

fn block(kind: &str, member: &str, value: RawJson) -> RawObject {
    let mut block = RawObject::one("type", kind);
    block.set(member, value);
    block
}

/// Fits the `content` of `holder`, which is one block or a list of them.
fn fit_content(version: Version, holder: &mut RawObject) {
    if let Ok(Some(content)) = holder.read::<Vec<RawObject>>("content") {
        let content: Vec<_> = content.into_iter().map(|block| fit_block(version, block)).collect();
        holder.set("content", raw(&content));
    } else if let Some(block) = holder.object("content") {
        holder.set("content", fit_block(version, block).to_raw());
    }
}

fn fit_block(version: Version, new: RawObject) -> RawObject {
    let mut old = match new.text("type").as_deref() {
        Some("resource_link") => {
            let others =
                new.iter().filter(|(name, _)| !COMMON.contains(name) && !["type", "uri"].contains(name));
            let lines = others
                .map(|(name, value)| format!("\n{name}: {}", value.text().unwrap_or(value.get().into())));
            block(
                "text",
                "text",
                raw(&(new.text("uri").unwrap_or_default().into_owned() + &lines.collect::<String>())),
            )
        }
        Some("audio") if version.as_str() < AUDIO_SINCE => {
            let mut resource = RawObject::one("uri", "urn:erlmcp:audio");
            for (name, was) in [("mimeType", "mimeType"), ("blob", "data")] {
                new.get(was).into_iter().for_each(|value| resource.set(name, value.clone()));
            }
            block("resource", "resource", resource.to_raw())
        }
        _ => return new,
    };
    new.iter()
        .filter(|(name, _)| COMMON.contains(name))
        .for_each(|(name, value)| old.set(name, value.clone()));
    old
}
