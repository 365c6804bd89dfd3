//! The URI under which clients see a resource of an upstream with a prefix (`docs/decisions/0025-resource-uris.md`).
//!
//! | at the upstream | for clients |
//! |---|---|
//! | `ui://app/main.html` | `ui://TAG/app/main.html` |
//! | `https://host/a`, also `http:` and `data:` | `https://host/a#erlmcp=TAG` |
//! | `https://host/a#part` | `https://host/a#part:~:erlmcp=TAG` |
//! | `file:///a`, and all others | `TAG+file:///a` |
//!
//! Templates get the same forms, so that they expand to such URIs. Nothing else of a URI is read or changed.

use crate::config::uri_tag;

/// Start of the pages of MCP Apps.
const APP: &str = "ui://";
/// Schemes that clients open by themselves.
const OPENED: [&str; 3] = ["http:", "https:", "data:"];
/// Before the tag: as a fragment, and as a directive behind one, which browsers remove.
const MARKS: [&str; 2] = ["#erlmcp=", ":~:erlmcp="];

/// The URI or template `own` of the upstream with `prefix`, as clients see it.
#[must_use]
pub fn exposed(prefix: &str, own: &str) -> String {
    let tag = uri_tag(prefix);
    match own.strip_prefix(APP) {
        Some(rest) => [APP, &tag, "/", rest].concat(),
        None if is_opened(own) => [own, MARKS[usize::from(own.contains('#'))], &tag].concat(),
        None => [&tag, "+", own].concat(),
    }
}

/// The upstream's own URI, if `uri` is one of the upstream with `prefix`. `PREFIX+URI` is taken for every scheme.
#[must_use]
pub fn own(prefix: &str, uri: &str) -> Option<String> {
    let tag = uri_tag(prefix);
    let app = || Some([APP, uri.strip_prefix(APP)?.strip_prefix(&tag)?.strip_prefix('/')?].concat());
    let opened = || split_mark(uri).filter(|(_, marked)| *marked == tag).map(|(own, _)| own);
    let other = || {
        let after =
            |start: &str| uri.split_at_checked(start.len()).filter(|(it, _)| it.eq_ignore_ascii_case(start));
        [&*tag, prefix].into_iter().find_map(|start| after(start)?.1.strip_prefix('+'))
    };
    app().or_else(|| opened().or_else(other).map(str::to_owned))
}

/// Whether `uri` has a tag in its fragment. No upstream has such a URI of its own.
#[must_use]
pub fn is_marked(uri: &str) -> bool {
    split_mark(uri).is_some()
}

/// The URI before its last mark, and the tag behind that.
fn split_mark(uri: &str) -> Option<(&str, &str)> {
    let splits = MARKS.into_iter().filter_map(|mark| uri.rsplit_once(mark));
    splits.min_by_key(|(_, tag)| tag.len()).filter(|_| is_opened(uri))
}

fn is_opened(uri: &str) -> bool {
    OPENED
        .iter()
        .any(|scheme| uri.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use url::Url;

    use super::*;

    proptest! {
        #[test]
        fn a_uri_stays_valid_and_leads_back_to_its_upstream_only(
            prefix in "[a-cA9_.é +-]{1,4}",
            other in "[a-cA9_.-]{1,4}",
            uri in "(ui://|https://|file:///|git\\+ssh://|urn:|data:)a[ab/]{0,5}(\\?q)?(#(b|erlmcp=a))?",
        ) {
            let read = Url::parse(&uri).unwrap();
            let shown = Url::parse(&exposed(&prefix, read.as_str())).unwrap();
            prop_assert_eq!(own(&prefix, shown.as_str()), Some(read.to_string()));
            prop_assert!(uri_tag(&other) == uri_tag(&prefix) || own(&other, shown.as_str()).is_none());
            prop_assert_eq!(shown.scheme() == read.scheme(), ["ui", "https", "data"].contains(&read.scheme()));
        }
    }
}
