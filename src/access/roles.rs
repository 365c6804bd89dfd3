//! The roles file: roles with their members and rules, and endpoints.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use toml::{Spanned, Table};

use super::KEY_PREFIX;
use super::arguments::Condition;
use super::rights::{Rights, Usable};
use crate::auth::{ANONYMOUS, Principal};
use crate::mcp::{ListKind, NameFilter, NamePattern};

/// Paths below `/mcp` that belong to transports.
const RESERVED: [&str; 3] = ["ws", "sse", "messages"];
/// Kinds of members that need a login at an identity provider.
const OF_LOGIN: [&str; 3] = ["user:", "group:", "scope:"];
/// The longest name of a role or endpoint, in bytes.
const NAME_BYTES_MAX: usize = 64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenFile {
    #[serde(default)]
    role: Vec<WrittenRules>,
    #[serde(default)]
    endpoint: Vec<WrittenRules>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRules {
    name: Spanned<String>,
    #[serde(default)]
    members: Vec<Spanned<String>>,
    #[serde(default)]
    allow: Vec<Spanned<WrittenRule>>,
    #[serde(default)]
    deny: Vec<Spanned<WrittenRule>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRule {
    upstream: String,
    tools: Option<Vec<String>>,
    prompts: Option<Vec<String>>,
    resources: Option<Vec<String>>,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    arguments: Table,
}

/// One entry of `allow` or `deny`.
#[derive(Debug)]
pub(super) struct Rule {
    /// In the file, from 1.
    pub(super) line: usize,
    upstream: NamePattern,
    /// Of tools, prompts and resources; `None` if the rule is about the whole upstream.
    patterns: Option<[Vec<String>; 3]>,
    /// The same as filters.
    filters: [NameFilter; 3],
    is_read_only: bool,
    pub(super) conditions: Vec<Condition>,
}

/// A role or an endpoint.
#[derive(Debug, Default)]
pub(super) struct Rules {
    /// Such as `role dev`.
    pub(super) title: String,
    /// With their lines.
    members: Vec<(NamePattern, usize)>,
    pub(super) allow: Vec<Rule>,
    pub(super) deny: Vec<Rule>,
}

/// The indexes of roles, and the name of an endpoint.
type Combination = (Vec<usize>, Option<String>);

/// A roles file that is checked. The default allows nothing.
#[derive(Default)]
pub struct Roles {
    roles: Vec<Arc<Rules>>,
    endpoints: BTreeMap<String, Arc<Rules>>,
    /// Principals with the same roles share their rights, and so one filtered catalog.
    rights: Mutex<HashMap<Combination, Rights>>,
}

/// Finds lines in the text of a file.
struct Lines(Vec<usize>);

impl Lines {
    fn at(&self, offset: usize) -> usize {
        1 + self.0.partition_point(|end| *end < offset)
    }

    fn error<T>(&self, at: &Spanned<T>, cause: &str) -> String {
        format!("line {}: {cause}", self.at(at.span().start))
    }
}

impl Roles {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// The line and the cause of the first error.
    pub fn parse(text: &str) -> Result<Roles, String> {
        let lines = Lines(text.match_indices('\n').map(|(at, _)| at).collect());
        let file: WrittenFile = toml::from_str(text).map_err(|error| {
            format!(
                "line {}: {}",
                lines.at(error.span().unwrap_or_default().start),
                error.message().trim_end()
            )
        })?;
        let mut all = Roles::default();
        for role in &file.role {
            let rules = Rules::read("role", role, &lines)?;
            if all.roles.iter().any(|known| known.title == rules.title) {
                return Err(lines.error(&role.name, &format!("there is a {} already", rules.title)));
            }
            all.roles.push(Arc::new(rules));
        }
        for endpoint in &file.endpoint {
            let (name, rules) = (endpoint.name.get_ref(), Rules::read("endpoint", endpoint, &lines)?);
            if let Some(member) = endpoint.members.first() {
                return Err(
                    lines.error(member, "an endpoint has no members; it only narrows what roles allow")
                );
            }
            if RESERVED.contains(&name.as_str())
                || all.endpoints.insert(name.clone(), Arc::new(rules)).is_some()
            {
                return Err(
                    lines.error(&endpoint.name, &format!("/mcp/{name} is in use; choose another name"))
                );
            }
        }
        Ok(all)
    }

    /// Whether `/mcp/NAME` is an endpoint.
    pub(super) fn has_endpoint(&self, name: &str) -> bool {
        self.endpoints.contains_key(name)
    }

    /// The names of the endpoints.
    pub fn endpoints(&self) -> impl Iterator<Item = &str> {
        self.endpoints.keys().map(String::as_str)
    }

    /// The endpoint that the `path` of a request names, such as `/mcp/review/ws`.
    #[must_use]
    pub fn endpoint_in(path: &str) -> Option<&str> {
        path.strip_prefix("/mcp/")?
            .split('/')
            .next()
            .filter(|name| !name.is_empty() && !RESERVED.contains(name))
    }

    /// What `principal` may use. At an endpoint that does not exist, that is nothing.
    #[must_use]
    pub fn rights(&self, principal: &Principal) -> Rights {
        let is_member = |role: &Rules| role.members.iter().any(|(one, _)| one.matches_text(principal.name()));
        let own: Vec<usize> = (0..self.roles.len()).filter(|at| is_member(&self.roles[*at])).collect();
        let mut known = self.rights.lock();
        let rights = known.entry((own, principal.endpoint().map(ToOwned::to_owned)));
        let new = |(own, endpoint): &Combination| {
            let endpoint =
                endpoint.as_ref().map(|name| self.endpoints.get(name).cloned().unwrap_or_default());
            Rights::of(own.iter().map(|at| self.roles[*at].clone()).collect(), endpoint)
        };
        rights.or_insert_with_key(new).clone()
    }

    /// What the endpoint `name` lets through of the rights of any principal.
    #[must_use]
    pub fn of_endpoint(&self, name: &str) -> Rights {
        Rights::of(self.endpoints.get(name).cloned().into_iter().collect(), None)
    }

    /// A line for each member that is none of `principals`, and each pattern that matches nothing of `listed`.
    #[must_use]
    pub fn warnings(&self, principals: &[Principal], listed: &[Usable<'_>]) -> Vec<String> {
        let mut all = Vec::new();
        for rules in self.roles.iter().chain(self.endpoints.values()) {
            let is_used = |member: &NamePattern| principals.iter().any(|one| member.matches_text(one.name()));
            let unused = rules.members.iter().filter(|(member, _)| !is_used(member));
            all.extend(
                unused.map(|(member, line)| (*line, format!("{:?} matches no client", member.as_written()))),
            );
            for rule in rules.allow.iter().chain(&rules.deny) {
                all.extend(rule.warnings(listed).into_iter().map(|warning| (rule.line, warning)));
            }
        }
        all.sort();
        all.into_iter().map(|(line, warning)| format!("line {line}: {warning}")).collect()
    }
}

impl Rules {
    fn read(kind: &str, written: &WrittenRules, lines: &Lines) -> Result<Rules, String> {
        let name = written.name.get_ref();
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
            let cause =
                format!("the name {name:?} must have 1 to {NAME_BYTES_MAX} letters, digits, '_' or '-'");
            return Err(lines.error(&written.name, &cause));
        }
        let member = |written: &Spanned<String>| {
            let text = written.get_ref();
            if text != ANONYMOUS && !OF_LOGIN.iter().chain([&KEY_PREFIX]).any(|kind| text.starts_with(kind)) {
                let cause =
                    format!("{text:?} is not a member; write \"key:NAME\", \"key:*\" or \"anonymous\"");
                return Err(lines.error(written, &cause));
            }
            Ok((NamePattern::new(text), lines.at(written.span().start)))
        };
        let rules = |all: &[Spanned<WrittenRule>], is_deny| {
            let read = |one: &Spanned<WrittenRule>| {
                Rule::read(one.get_ref(), is_deny, lines.at(one.span().start))
                    .map_err(|cause| lines.error(one, &cause))
            };
            all.iter().map(read).collect::<Result<Vec<_>, _>>()
        };
        Ok(Rules {
            title: format!("{kind} {name}"),
            members: written.members.iter().map(member).collect::<Result<_, _>>()?,
            allow: rules(&written.allow, false)?,
            deny: rules(&written.deny, true)?,
        })
    }
}

/// The place of the patterns for `kind` in a rule. Templates go by those of resources.
fn place(kind: ListKind) -> usize {
    (kind as usize).min(ListKind::Resources as usize)
}

impl Rule {
    fn read(written: &WrittenRule, is_deny: bool, line: usize) -> Result<Rule, String> {
        let WrittenRule { upstream, tools, prompts, resources, read_only, arguments } = written;
        if is_deny && (*read_only || !arguments.is_empty()) {
            return Err("read_only and arguments exist only in allow".to_owned());
        }
        if !arguments.is_empty() && tools.is_none() {
            return Err(
                "a rule with arguments must name its tools; for all, write tools = [\"*\"]".to_owned()
            );
        }
        let lists = [tools, prompts, resources];
        let patterns = lists
            .iter()
            .any(|list| list.is_some())
            .then(|| lists.map(|list| list.clone().unwrap_or_default()));
        let filter = |list: Vec<String>| {
            if is_deny { NameFilter::new(&[], &list) } else { NameFilter::new(&list, &[]) }
        };
        Ok(Rule {
            line,
            upstream: NamePattern::new(upstream),
            filters: patterns.clone().unwrap_or_default().map(filter),
            patterns,
            is_read_only: *read_only,
            conditions: arguments
                .iter()
                .map(|(name, value)| Condition::read(name, value))
                .collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn is_about(&self, upstream: &str) -> bool {
        self.upstream.matches_text(upstream)
    }

    pub(super) fn is_about_all_of(&self, upstream: &str) -> bool {
        self.patterns.is_none() && self.is_about(upstream)
    }

    /// Whether this entry of `allow` covers `usable`, with any arguments.
    pub(super) fn allows(&self, usable: Usable<'_>) -> bool {
        let at = place(usable.kind);
        self.is_about(usable.upstream)
            && (usable.is_read_only || !self.is_read_only || usable.kind != ListKind::Tools)
            && self
                .patterns
                .as_ref()
                .is_none_or(|all| !all[at].is_empty() && self.filters[at].hides(usable.name()).is_none())
    }

    /// Whether this entry of `deny` covers `usable`.
    pub(super) fn denies(&self, usable: Usable<'_>) -> bool {
        self.is_about(usable.upstream)
            && (self.patterns.is_none() || self.filters[place(usable.kind)].hides(usable.name()).is_some())
    }

    fn warnings(&self, listed: &[Usable<'_>]) -> Vec<String> {
        if self.patterns.as_ref().is_some_and(|all| all.iter().all(Vec::is_empty)) {
            return vec!["the lists of this rule are empty, so it matches nothing".to_owned()];
        }
        let own: Vec<_> = listed.iter().filter(|one| self.is_about(one.upstream)).collect();
        if own.is_empty() {
            return vec![format!("upstream {:?} has nothing on this node", self.upstream.as_written())];
        }
        let unused = ListKind::ALL.into_iter().zip(&self.filters).flat_map(|(kind, filter)| {
            let names: Vec<_> =
                own.iter().filter(|one| place(one.kind) == place(kind)).map(|one| one.name()).collect();
            filter.warnings(&names)
        });
        unused.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_its_line_and_its_cause() {
        let role = |rest: &str| format!("# roles\n[[role]]\nname = \"dev\"\n{rest}");
        for (text, wanted) in [
            (role("alow = []"), "line 4: unknown field `alow`"),
            (role("members = [\n\"ci\"]"), "line 5: \"ci\" is not a member"),
            (role("members = [\"*\"]"), "line 4: \"*\" is not a member"),
            (role("allow = [\n{ upstream = \"a\" },\n{ tools = [] }]"), "line 6: missing field `upstream`"),
            (
                role("deny = [{ upstream = \"a\", read_only = true }]"),
                "line 4: read_only and arguments exist only",
            ),
            (
                role("allow = [{ upstream = \"a\", arguments = { x = [\"y\"] } }]"),
                "line 4: a rule with arguments",
            ),
            (
                role("allow = [{ upstream = \"a\", tools = [], arguments = { x = 1 } }]"),
                "line 4: arguments.x is 1;",
            ),
            (role("[[role]]\nname = \"dev\""), "line 5: there is a role dev already"),
            (role("[[endpoint]]\nname = \"ws\""), "line 5: /mcp/ws is in use"),
            (role("[[endpoint]]\nname = \"a/b\""), "line 5: the name \"a/b\" must have"),
            (role("[[endpoint]]\nname = \"a\"\nmembers = [\"key:a\"]"), "line 6: an endpoint has no members"),
            (role("allow = ["), "line 4: "),
        ] {
            let error = Roles::parse(&text).err().unwrap();
            assert!(error.starts_with(wanted), "{error}");
        }
    }
}
