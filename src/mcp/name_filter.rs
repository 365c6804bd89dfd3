//! Patterns for the names of tools, prompts and resources, and an upstream's `allow` and `deny` lists of
//! them.
//!
//! A pattern is compared with a [`ResolvedName`], never with the text of a client.

use std::borrow::Cow;
use std::fmt;

use percent_encoding::percent_decode_str;
use smallvec::SmallVec;
use url::Url;

use super::ListKind;

/// What the name or URI in a request stands for.
#[derive(Clone, Copy, Debug)]
pub struct ResolvedName<'a> {
    /// The list in which it is, or would be.
    pub kind: ListKind,
    /// Name of the upstream.
    pub upstream: &'a str,
    /// The prefix of that upstream, if it has one.
    pub prefix: Option<&'a str>,
    /// The name or URI that the upstream gets.
    pub name: &'a str,
}

/// A name in which `*` stands for any text, and so does a `{variable}` of a URI template.
#[derive(Clone, Debug)]
pub struct NamePattern {
    written: String,
    glob: String,
}

impl NamePattern {
    /// From the text of an operator.
    #[must_use]
    pub fn new(written: &str) -> NamePattern {
        let (mut glob, mut rest) = (String::new(), written);
        while let Some((before, (_, after))) =
            rest.split_once('{').and_then(|(a, b)| Some((a, b.split_once('}')?)))
        {
            glob.extend([before, "*"]);
            rest = after;
        }
        NamePattern { written: written.to_owned(), glob: glob + rest }
    }

    /// The text of the operator.
    #[must_use]
    pub fn as_written(&self) -> &str {
        &self.written
    }

    /// Whether it matches `name` without a prefix or with one: the upstream's prefix, or its name.
    #[must_use]
    pub fn matches(&self, name: ResolvedName<'_>) -> bool {
        self.forms(name).any(|glob| matches(&glob, name.name))
    }

    /// Whether it matches `text` as it is.
    #[must_use]
    pub fn matches_text(&self, text: &str) -> bool {
        matches(&self.glob, text)
    }

    /// The pattern, and its rest after a prefix of the upstream of `name`. The separator must be written out:
    /// otherwise `git_*` would match every tool of the upstream `git`.
    fn forms<'a>(&'a self, name: ResolvedName<'a>) -> impl Iterator<Item = Cow<'a, str>> {
        let separator = name.kind.separator();
        let splits = (0..self.glob.len()).filter_map(move |at| {
            let (prefix, rest) = self.glob.split_at_checked(at)?;
            let rest = rest.strip_prefix(separator)?;
            (matches(prefix, name.upstream) || name.prefix.is_some_and(|own| matches(prefix, own)))
                .then_some(rest)
        });
        // A URI may be written as clients see it.
        let prefixes =
            [Some(name.upstream), name.prefix].into_iter().flatten().filter(move |_| name.kind.has_uris());
        let own = prefixes.filter_map(|prefix| super::uri::own(prefix, &self.glob));
        [self.glob.as_str()].into_iter().chain(splits).map(Cow::Borrowed).chain(own.map(Cow::Owned))
    }

    /// Whether it matches one of `readings`, which are ways to read `name`.
    fn matches_any(&self, name: ResolvedName<'_>, readings: &[&str]) -> bool {
        let hits = |glob: &str| readings.iter().any(|reading| matches(glob, reading));
        self.forms(name)
            .any(|glob| hits(&glob) || is_uri(name) && uri_readings(&glob).iter().any(|glob| hits(glob)))
    }
}

/// Why a name is hidden from clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hidden {
    /// This entry of `deny` matches it.
    Denied(String),
    /// No entry of `allow` matches it.
    NotAllowed,
    /// It is a URI with `..`, which servers resolve in different ways.
    DotSegment,
}

impl fmt::Display for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hidden::Denied(entry) => write!(f, "deny has {entry:?}"),
            Hidden::DotSegment => f.write_str("its path has \"..\""),
            Hidden::NotAllowed => f.write_str("no entry of allow matches"),
        }
    }
}

/// `allow` and `deny` of one upstream. The default hides nothing.
#[derive(Clone, Debug, Default)]
pub struct NameFilter {
    allow: Vec<NamePattern>,
    deny: Vec<NamePattern>,
}

impl NameFilter {
    /// From the lists in the configuration.
    #[must_use]
    pub fn new(allow: &[String], deny: &[String]) -> NameFilter {
        let read = |entries: &[String]| entries.iter().map(|entry| NamePattern::new(entry)).collect();
        NameFilter { allow: read(allow), deny: read(deny) }
    }

    /// Why clients may not use `name`; `None` if they may. Servers decode and normalize URIs before they use
    /// them, so a URI must pass in each of these readings, and `deny` also covers its usual aliases.
    #[must_use]
    pub fn hides(&self, name: ResolvedName<'_>) -> Option<Hidden> {
        if self.allow.is_empty() && self.deny.is_empty() {
            return None;
        }
        let readings = is_uri(name).then(|| uri_readings(name.name));
        let readings: SmallVec<[&str; 5]> =
            [name.name].into_iter().chain(readings.iter().flatten().map(String::as_str)).collect();
        let aliases: Vec<String> =
            readings.iter().filter(|_| is_uri(name)).flat_map(|uri| uri_aliases(uri)).collect();
        let denied: SmallVec<[&str; 5]> =
            readings.iter().copied().chain(aliases.iter().map(String::as_str)).collect();
        let is_allowed = |reading: &&str| self.allow.iter().any(|entry| entry.matches_any(name, &[reading]));
        if let Some(entry) = self.deny.iter().find(|entry| entry.matches_any(name, &denied)) {
            Some(Hidden::Denied(entry.written.clone()))
        } else if !self.allow.is_empty() && !readings.iter().all(is_allowed) {
            Some(Hidden::NotAllowed)
        } else {
            (is_uri(name) && readings.iter().any(|uri| leaves_its_path(uri))).then_some(Hidden::DotSegment)
        }
    }

    /// A warning for each entry that matches none of the `listed` names, and no URI of a listed template.
    #[must_use]
    pub fn warnings(&self, listed: &[ResolvedName<'_>]) -> Vec<String> {
        let is_used = |entry: &NamePattern| {
            listed.iter().any(|name| {
                let fits_template = |glob: Cow<'_, str>| NamePattern::new(name.name).matches_text(&glob);
                entry.matches_any(*name, &[name.name])
                    || name.kind == ListKind::Templates && entry.forms(*name).any(fits_template)
            })
        };
        let entries = [("allow", &self.allow), ("deny", &self.deny)];
        let entries =
            entries.into_iter().flat_map(|(key, entries)| entries.iter().map(move |entry| (key, entry)));
        let unused = entries.filter(|(_, entry)| !is_used(entry));
        unused
            .map(|(key, entry)| {
                format!("{key} entry {:?} matches no tool, prompt or resource", entry.written)
            })
            .collect()
    }
}

fn is_uri(name: ResolvedName<'_>) -> bool {
    name.kind == ListKind::Resources
}

/// `uri` as servers may read it: decoded, normalized (scheme and host in lower case, no `..`), or both.
fn uri_readings(uri: &str) -> [String; 4] {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let normalize = |text: &str| {
        let Ok(mut url) = Url::parse(text) else { return text.to_owned() };
        if let Some(host) = url.host_str().map(str::to_ascii_lowercase) {
            let _ = url.set_host(Some(&host));
        }
        url.into()
    };
    let (decoded, normalized) = (decode(uri), normalize(uri));
    [decode(&normalize(&decoded)), decode(&normalized), decoded, normalized]
}

/// URIs that many servers take for the same as `uri`: without query and fragment, with single slashes, with or
/// without one at the end, without the prefix of an upstream, and for a file without the host.
fn uri_aliases(uri: &str) -> [String; 2] {
    let uri = uri.split(['?', '#', '\0']).next().unwrap_or_default();
    let (scheme, rest) = uri.split_once(':').unwrap_or(("", uri));
    let scheme = scheme.rsplit('+').next().unwrap_or_default();
    let (host, path) =
        rest.strip_prefix("//").map_or(("", rest), |rest| rest.split_once('/').unwrap_or((rest, "")));
    let host = if scheme == "file" { "" } else { host };
    let segments = path.split(['/', '\\']).filter(|segment| !matches!(*segment, "" | "."));
    let alias = match rest.starts_with('/') {
        true => {
            format!("{scheme}://{host}{}", segments.flat_map(|segment| ["/", segment]).collect::<String>())
        }
        false => format!("{scheme}:{}", segments.collect::<Vec<_>>().join("/")),
    };
    [format!("{alias}/"), alias]
}

/// Whether `uri` has the segment `..`. A URL parser and a file system disagree about what it removes.
fn leaves_its_path(uri: &str) -> bool {
    uri.split(['/', '\\', ':', '?', '#', ';']).any(|segment| segment == "..")
}

/// Greedy match with one point of return: linear in the name for each `*`.
fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
    let (mut p, mut n, mut star) = (0, 0, None);
    while n < name.len() {
        if pattern.get(p) == Some(&b'*') {
            star = Some((p, n));
            p += 1;
        } else if pattern.get(p) == Some(&name[n]) {
            p += 1;
            n += 1;
        } else if let Some((at, from)) = star {
            p = at + 1;
            n = from + 1;
            star = Some((at, from + 1));
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|b| *b == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_git(kind: ListKind, name: &str) -> ResolvedName<'_> {
        ResolvedName { kind, upstream: "git", prefix: Some("g"), name }
    }

    fn filter(allow: &[&str], deny: &[&str]) -> NameFilter {
        let owned = |entries: &[&str]| entries.iter().map(|entry| (*entry).to_owned()).collect::<Vec<_>>();
        NameFilter::new(&owned(allow), &owned(deny))
    }

    #[test]
    fn an_entry_matches_a_name_with_and_without_its_prefix_and_with_stars_anywhere() {
        let name = of_git(ListKind::Tools, "git_commit");
        for entry in
            ["git_commit", "git__git_commit", "g__git_commit", "*__git_commit", "g*t", "*_c*m*", "git__*"]
        {
            assert_eq!(filter(&[], &[entry]).hides(name), Some(Hidden::Denied(entry.to_owned())));
            assert_eq!(filter(&[entry], &[]).hides(name), None, "{entry}");
            assert!(filter(&[entry], &[entry]).hides(name).is_some(), "deny wins");
        }
        for entry in ["git_commi", "commit", "other__git_commit", "other__*", "git+git_commit", "g*x", ""] {
            assert_eq!(filter(&[], &[entry]).hides(name), None, "{entry}");
            assert_eq!(filter(&[entry], &[]).hides(name), Some(Hidden::NotAllowed), "{entry}");
        }
    }

    #[test]
    fn a_star_does_not_allow_a_tool_because_of_the_prefix_of_its_upstream() {
        for entry in ["git_*", "git*", "*git*"] {
            assert!(filter(&[entry], &[]).hides(of_git(ListKind::Tools, "delete_all")).is_some(), "{entry}");
        }
    }

    #[test]
    fn a_uri_is_hidden_in_every_spelling() {
        let filters = [
            filter(&[], &["file:///secret/*"]),
            filter(&[], &["git+file:///secret/{name}"]),
            filter(&["file:///my%20docs/*"], &[]),
        ];
        for filter in filters {
            for uri in [
                "file:///secret/a",
                "FILE:///secret/a",
                "file:///%73ecret/a",
                "file:///my%20docs/../secret/a",
                "file:///my%20docs/%2e%2e/secret/a",
                "file:///my%20docs/..%2Fsecret/a",
                "file:///my%20docs//../secret/a",
                "file:///my%20docs/%2F../secret/a",
                "file:///my%20docs/x\\..\\..\\secret/a",
                "file:////secret//a",
                "file:/secret/./a",
                "file://127.0.0.1/secret/a",
                "other+file://localhost/secret/a",
                "file://localhost/secret/a",
                " file:///sec\tret/a",
            ] {
                assert!(filter.hides(of_git(ListKind::Resources, uri)).is_some(), "{uri}: {filter:?}");
            }
            assert_eq!(filter.hides(of_git(ListKind::Resources, "file:///my%20docs/a%20b")), None);
        }
    }

    #[test]
    fn deny_covers_the_usual_aliases_of_one_uri_and_not_its_neighbours() {
        let hides = |uri| filter(&[], &["a://secret"]).hides(of_git(ListKind::Resources, uri)).is_some();
        for alias in
            ["a://secret#x", "a://secret?", "a://secret/", "a://SECRET", "a://secret//?x", "git+a://secret"]
        {
            assert!(hides(alias), "{alias}");
        }
        for other in ["a://secrets", "a://secret/x", "b://secret", "a://public?secret", "a://x/..."] {
            assert!(!hides(other), "{other}");
        }
    }

    #[test]
    fn each_entry_that_matches_nothing_is_named() {
        let listed = [of_git(ListKind::Tools, "git_reset"), of_git(ListKind::Templates, "file:///{path}")];
        let warnings =
            filter(&["git__git_reset", "nothing*"], &["git_rest", "file:///secret/*"]).warnings(&listed);
        let rest = "matches no tool, prompt or resource";
        assert_eq!(
            warnings,
            [format!("allow entry \"nothing*\" {rest}"), format!("deny entry \"git_rest\" {rest}")]
        );
    }
}
