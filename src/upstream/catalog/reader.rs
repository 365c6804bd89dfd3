//! Reader of an upstream's four lists, page by page to the end. The entries are sorted, so that every node
//! has the same order: models process the list of tools again from the first difference.
//!
//! An upstream may send endless lists: pages and entries are limited, and a repeated cursor ends the list.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::mcp::{Item, ListKind, Method, RawJson, RawObject, code};
use crate::upstream::failure::Failure;

use super::store::{Lists, ServerDescription};

/// Most pages read of one list.
const PAGES_MAX: usize = 1_000;
/// Most entries kept of one list.
const ITEMS_MAX: usize = 10_000;
/// Longest list that is read, in bytes of all of its pages.
const LIST_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Most entries that are named because they were left out.
const NOTES_MAX: usize = 16;
/// Time for the other lists once the tools are read; after that they are read again by themselves.
const BESIDE_TOOLS: Duration = Duration::from_secs(2);

/// Puts a request of our own to an upstream and waits for the result, in bounded time.
type SendRequest<'a> = dyn Fn(Method, RawObject) -> BoxFuture<'a, Result<RawJson, Failure>> + Sync + 'a;

/// Result of reading several lists: none waits long for another, and none takes another away.
#[derive(Default)]
pub(in crate::upstream) struct ListReading {
    /// Lists that were read, to the end.
    pub(in crate::upstream) read: Vec<(ListKind, Vec<Item>)>,
    /// Lists that were not, and why.
    pub(in crate::upstream) failed: Vec<(ListKind, Failure)>,
    /// Entries that no client would take, and lists that were not declared: a line for operators each.
    pub(in crate::upstream) notes: Vec<(ListKind, String)>,
}

impl ListReading {
    /// Puts the lists that were read in their places; the others stay.
    pub(in crate::upstream) fn put_into(&mut self, lists: &mut Lists) {
        for (kind, items) in self.read.drain(..) {
            lists[kind as usize] = items;
        }
    }
}

/// Reads those of `kinds` that `description` declares. An upstream that declares no list at all is still
/// asked for its tools.
///
/// # Errors
/// The connection is over.
pub(in crate::upstream) async fn collect(
    ask: &SendRequest<'_>,
    description: &ServerDescription,
    kinds: &[ListKind],
) -> Result<ListReading, Failure> {
    let mut reading = ListReading::default();
    let mut asked = FuturesUnordered::new();
    let declares_none = !ListKind::ALL.iter().any(|kind| description.has_capability(kind.capability()));
    for kind in kinds.iter().copied() {
        let is_declared = description.has_capability(kind.capability());
        if is_declared || declares_none && kind == ListKind::Tools {
            asked.push(async move { (kind, is_declared, collect_one(ask, kind).await) });
        } else {
            reading.read.push((kind, Vec::new()));
        }
    }
    let mut open: Vec<ListKind> = kinds.to_vec();
    let beside_tools = tokio::time::sleep(Duration::MAX);
    tokio::pin!(beside_tools);
    loop {
        let next = tokio::select! {
            next = asked.next() => next,
            () = &mut beside_tools => break,
        };
        let Some((kind, is_declared, read)) = next else { break };
        open.retain(|other| *other != kind);
        match read {
            Ok((items, notes)) => {
                reading.notes.extend(notes.into_iter().map(|note| (kind, note)));
                if !is_declared && !items.is_empty() {
                    reading.notes.push((
                        kind,
                        "it offers tools but does not declare the capability \"tools\"".to_owned(),
                    ));
                }
                reading.read.push((kind, items));
            }
            Err(failure) if failure.meaning().is_end => return Err(failure),
            Err(_) if !is_declared => reading.read.push((kind, Vec::new())),
            Err(failure) => reading.failed.push((kind, failure)),
        }
        if kind == ListKind::Tools {
            beside_tools.as_mut().reset(Instant::now() + BESIDE_TOOLS);
        }
    }
    let late = open.into_iter().filter(|kind| !reading.read.iter().any(|(read, _)| read == kind));
    let late: Vec<_> = late.map(|kind| (kind, Failure::Late(BESIDE_TOOLS))).collect();
    reading.failed.extend(late);
    Ok(reading)
}

/// All entries of one list, and a line for each that was left out.
async fn collect_one(ask: &SendRequest<'_>, kind: ListKind) -> Result<(Vec<Item>, Vec<String>), Failure> {
    let (method, mut notes) = (kind.method(), Vec::new());
    let (mut items, mut keys, mut cursors) = (Vec::new(), HashSet::new(), HashSet::new());
    let (mut params, mut bytes) = (RawObject::new(), 0);
    let invalid = |error: serde_json::Error| Failure::invalid(format!("{method}: {error}"));
    for number in 1..=PAGES_MAX {
        let read = ask(method.clone(), params).await.and_then(|result| {
            let page = result.to_object().map_err(invalid)?;
            let entries: Vec<RawJson> = page.read(kind.member()).map_err(invalid)?.unwrap_or_default();
            Ok((result, page, entries))
        });
        let (result, page, entries) = match read {
            Ok(read) => read,
            // Resources are often offered without templates.
            Err(Failure::Refused(error))
                if error.code == code::METHOD_NOT_FOUND && kind == ListKind::Templates =>
            {
                break;
            }
            Err(failure) if number > 1 && !failure.meaning().is_end => {
                notes.push(format!(
                    "{method} may be incomplete, because its page {number} fails: {failure}; it is read again \
                     every minute"
                ));
                break;
            }
            Err(failure) => return Err(failure),
        };
        for entry in &entries {
            match Item::check(kind, entry) {
                Ok(item) if items.len() < ITEMS_MAX && keys.insert(item.key.clone()) => items.push(item),
                Ok(_) => {}
                Err(reason) if notes.len() < NOTES_MAX => notes.push(format!("{reason}: it is left out")),
                Err(_) => {}
            }
        }
        let Some(cursor) = page.get("nextCursor").filter(|cursor| cursor.get() != "null") else { break };
        bytes += result.get().len();
        let is_long = items.len() >= ITEMS_MAX || bytes >= LIST_BYTES_MAX || number == PAGES_MAX;
        if is_long || !cursors.insert(cursor.get().to_owned()) {
            let reason = if is_long { "it is too long" } else { "it repeats a cursor" };
            notes.push(format!(
                "{method} is cut after {} entries on {number} pages, because {reason}",
                items.len()
            ));
            break;
        }
        params = RawObject::new();
        params.set("cursor", cursor.to_owned());
    }
    // Some servers list their entries in another order each time.
    items.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    Ok((items, notes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::RpcError;
    use futures_util::FutureExt;
    use std::sync::atomic::{AtomicUsize, Ordering};

    struct Pages {
        asked: AtomicUsize,
        response: fn(usize, &str) -> Result<String, Failure>,
    }

    impl Pages {
        async fn collect(&self, capabilities: &str) -> Result<ListReading, Failure> {
            let ask = |method: Method, _| {
                let response = (self.response)(self.asked.fetch_add(1, Ordering::Relaxed), &method);
                async { response.map(|json| RawJson::parse(json).unwrap()) }.boxed()
            };
            let description = ServerDescription {
                capabilities: RawObject::parse(capabilities).unwrap(),
                instructions: None,
            };
            collect(&ask, &description, &ListKind::ALL).await
        }
    }

    async fn read(pages: &Pages, capabilities: &str) -> Lists {
        read_with_notes(pages, capabilities).await.0
    }

    async fn read_with_notes(pages: &Pages, capabilities: &str) -> (Lists, Vec<String>) {
        let mut lists = Lists::default();
        let mut read = pages.collect(capabilities).await.unwrap();
        read.put_into(&mut lists);
        (lists, read.notes.into_iter().map(|(_, note)| note).collect())
    }

    #[tokio::test]
    async fn tools_of_a_server_that_declares_nothing_are_listed() {
        let response = |_, method: &str| match method {
            "tools/list" => Ok(r#"{"tools":[{"name":"a"},{"name":"b","inputSchema":7}]}"#.into()),
            _ => panic!("{method} was asked"),
        };
        let (lists, notes) = read_with_notes(&Pages { asked: AtomicUsize::new(0), response }, "{}").await;
        let names: Vec<&str> = lists[0].iter().map(|item| &*item.key).collect();
        assert_eq!(names, ["a"]);
        let left_out = r#"tool "b": inputSchema is not an object: it is left out"#;
        assert_eq!(notes, [left_out, "it offers tools but does not declare the capability \"tools\""]);
        let refuses = |_, _: &str| Err(Failure::Refused(RpcError::new(code::METHOD_NOT_FOUND, "no")));
        let pages = Pages { asked: AtomicUsize::new(0), response: refuses };
        assert!(read(&pages, "{}").await[0].is_empty());
    }

    #[tokio::test]
    async fn a_list_that_fails_takes_no_other_away_but_the_end_of_the_connection_does() {
        let all = r#"{"tools":{},"prompts":{},"resources":{}}"#;
        let response = |_, method: &str| match method {
            "tools/list" => Ok(r#"{"tools":[{"name":"a"}]}"#.into()),
            "prompts/list" => Ok(r#"{"prompts":{}}"#.into()),
            "resources/list" => Err(Failure::Late(BESIDE_TOOLS)),
            _ => Ok(r#"{"resourceTemplates":[{"name":"t","uriTemplate":"a:{b}"}]}"#.into()),
        };
        let mut lists = Lists::default();
        let pages = Pages { asked: AtomicUsize::new(0), response };
        let mut read = pages.collect(all).await.unwrap();
        read.put_into(&mut lists);
        assert_eq!(lists.map(|list| list.len()), [1, 0, 0, 1]);
        let failed: Vec<ListKind> = read.failed.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(failed, [ListKind::Prompts, ListKind::Resources]);
        let over = |_, _: &str| Err(Failure::Closed("its process ended".into()));
        let pages = Pages { asked: AtomicUsize::new(0), response: over };
        assert!(pages.collect(all).await.is_err());
    }

    #[tokio::test]
    async fn all_pages_are_read_and_sorted() {
        let pages = Pages {
            asked: AtomicUsize::new(0),
            response: |at, _| {
                Ok(match at {
                    0 => r#"{"tools":[{"name":"b"},{"name":"a"}],"nextCursor":"2"}"#.into(),
                    _ => r#"{"tools":[{"name":"c"},{"name":"b"},7]}"#.into(),
                })
            },
        };
        let lists = read(&pages, r#"{"tools":{}}"#).await;
        let names: Vec<&str> = lists[0].iter().map(|item| &*item.key).collect();
        assert_eq!(names, ["a", "b", "c"]);
    }

    #[tokio::test]
    async fn a_repeated_cursor_ends_the_list() {
        let pages = Pages {
            asked: AtomicUsize::new(0),
            response: |at, _| Ok(format!(r#"{{"tools":[{{"name":"t{at}"}}],"nextCursor":"same"}}"#)),
        };
        let lists = read(&pages, r#"{"tools":{}}"#).await;
        assert_eq!((lists[0].len(), pages.asked.load(Ordering::Relaxed)), (2, 2));
    }

    #[tokio::test]
    async fn resources_without_templates_are_fine_and_undeclared_lists_are_not_asked() {
        let pages = Pages {
            asked: AtomicUsize::new(0),
            response: |_, method| match method {
                "resources/list" => Ok(r#"{"resources":[{"uri":"a:b"}]}"#.into()),
                _ => Err(Failure::Refused(RpcError::new(code::METHOD_NOT_FOUND, "no"))),
            },
        };
        let lists = read(&pages, r#"{"resources":{}}"#).await;
        assert_eq!((lists[2].len(), lists[3].len(), pages.asked.load(Ordering::Relaxed)), (1, 0, 2));
    }
}
