//! What one set of roles may use at one endpoint: nothing without a rule, a `deny` wins, and an endpoint only
//! narrows.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::roles::{Rule, Rules};
use crate::mcp::{ListKind, RawObject, ResolvedName, RpcError};

/// A tool, prompt, resource or template, under the name that its upstream has for it.
#[derive(Clone, Copy, Debug)]
pub struct Usable<'a> {
    /// Its list.
    pub kind: ListKind,
    /// Name of the upstream.
    pub upstream: &'a str,
    /// Its name or URI there.
    pub name: &'a str,
    /// It is a listed tool with `readOnlyHint: true`.
    pub is_read_only: bool,
}

impl<'a> Usable<'a> {
    /// Without a prefix: that can change, and must not change what a rule means.
    pub(super) fn name(self) -> ResolvedName<'a> {
        ResolvedName { kind: self.kind, upstream: self.upstream, prefix: None, name: self.name }
    }
}

/// The rights of principals. Two are equal if they come from the same roles and endpoint of one roles file.
#[derive(Clone, Debug)]
pub struct Rights(Option<Arc<Layers>>);

/// The roles, then the endpoint if there is one. Each layer must allow.
type Layers = Vec<Vec<Arc<Rules>>>;

/// The outcome for one [`Usable`], with the rules that decide.
#[derive(Debug)]
pub enum Decision<'a> {
    /// By one rule of each layer. There are none before the first roles file.
    Allowed(Vec<Reason<'a>>),
    /// The same, but only for the arguments that these rules name.
    Limited(Vec<Reason<'a>>),
    /// By this entry of `deny`.
    Denied(Reason<'a>),
    /// No entry of `allow` matches in these roles, or in this endpoint.
    NotAllowed(Vec<&'a str>),
}

/// A rule, and the role or endpoint that has it.
#[derive(Clone, Copy, Debug)]
pub struct Reason<'a>(&'a Rules, &'a Rule);

impl Rights {
    /// Everything, as before the first roles file.
    pub const ALL: Rights = Rights(None);

    pub(super) fn of(roles: Vec<Arc<Rules>>, endpoint: Option<Arc<Rules>>) -> Rights {
        Rights(Some(Arc::new([roles].into_iter().chain(endpoint.map(|endpoint| vec![endpoint])).collect())))
    }

    /// Whether they are [`Rights::ALL`].
    #[must_use]
    pub fn are_all(&self) -> bool {
        self.0.is_none()
    }

    fn layers(&self) -> &[Vec<Arc<Rules>>] {
        self.0.as_deref().map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether anything of `upstream` may be allowed.
    #[must_use]
    pub fn reach(&self, upstream: &str) -> bool {
        self.layers().iter().all(|layer| {
            allows(layer).any(|Reason(_, rule)| rule.is_about(upstream))
                && !layer.iter().flat_map(|rules| &rules.deny).any(|rule| rule.is_about_all_of(upstream))
        })
    }

    /// Decides about `usable`.
    #[must_use]
    pub fn decide(&self, usable: Usable<'_>) -> Decision<'_> {
        let all = self.layers().iter().flatten();
        let mut denies = all.flat_map(|rules| rules.deny.iter().map(|rule| Reason(rules, rule)));
        if let Some(reason) = denies.find(|Reason(_, rule)| rule.denies(usable)) {
            return Decision::Denied(reason);
        }
        let (mut reasons, mut is_limited) = (Vec::new(), false);
        for layer in self.layers() {
            let matching: Vec<_> = allows(layer).filter(|Reason(_, rule)| rule.allows(usable)).collect();
            let is_free =
                |Reason(_, rule): &&Reason<'_>| rule.conditions.is_empty() || usable.kind != ListKind::Tools;
            match matching.iter().find(is_free) {
                Some(reason) => reasons.push(*reason),
                None if matching.is_empty() => {
                    return Decision::NotAllowed(layer.iter().map(|rules| rules.title.as_str()).collect());
                }
                None => {
                    is_limited = true;
                    reasons.extend(matching);
                }
            }
        }
        if is_limited { Decision::Limited(reasons) } else { Decision::Allowed(reasons) }
    }

    /// Why the call of `tool` with these `params` is not allowed, if the decision about it was
    /// [`Decision::Limited`]. The text names the allowed values.
    ///
    /// # Errors
    /// -32602 if two JSON readers could find different arguments.
    pub fn refusal_of_arguments(
        &self,
        tool: Usable<'_>,
        params: &RawObject,
    ) -> Result<Option<String>, RpcError> {
        'layers: for layer in self.layers() {
            let mut allowed = Vec::new();
            for Reason(_, rule) in allows(layer).filter(|Reason(_, rule)| rule.allows(tool)) {
                let met = rule.conditions.iter().map(|condition| condition.is_met(params));
                if met.collect::<Result<Vec<_>, _>>()?.into_iter().all(|is_met| is_met) {
                    continue 'layers;
                }
                allowed.push(conditions(rule));
            }
            return Ok(Some(format!("you may call this tool only if {}", allowed.join(", or if "))));
        }
        Ok(None)
    }
}

fn allows(layer: &[Arc<Rules>]) -> impl Iterator<Item = Reason<'_>> {
    layer.iter().flat_map(|rules| rules.allow.iter().map(|rule| Reason(rules, rule)))
}

fn conditions(rule: &Rule) -> String {
    rule.conditions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

impl PartialEq for Rights {
    fn eq(&self, other: &Rights) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for Rights {}

impl Hash for Rights {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.as_ref().map(Arc::as_ptr).hash(state);
    }
}

impl Decision<'_> {
    /// Whether it is listed and may be used, at least with some arguments.
    #[must_use]
    pub fn shows(&self) -> bool {
        matches!(self, Decision::Allowed(_) | Decision::Limited(_))
    }

    /// The conditions on arguments, in words.
    #[must_use]
    pub fn conditions(&self) -> String {
        let Decision::Limited(reasons) = self else { return String::new() };
        let limited = reasons.iter().filter(|Reason(_, rule)| !rule.conditions.is_empty());
        limited.map(|Reason(_, rule)| format!("if {}", conditions(rule))).collect::<Vec<_>>().join("; ")
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |Reason(rules, rule): &Reason<'_>| match self {
            Decision::Limited(_) if !rule.conditions.is_empty() => {
                format!("{}, line {}, if {}", rules.title, rule.line, conditions(rule))
            }
            _ => format!("{}, line {}", rules.title, rule.line),
        };
        match self {
            Decision::Allowed(reasons) if reasons.is_empty() => {
                f.write_str("allowed: there is no roles file yet")
            }
            Decision::Allowed(reasons) | Decision::Limited(reasons) => {
                write!(f, "allowed by {}", reasons.iter().map(text).collect::<Vec<_>>().join("; by "))
            }
            Decision::Denied(reason) => write!(f, "denied by {}", text(reason)),
            Decision::NotAllowed(titles) if titles.is_empty() => {
                f.write_str("denied: it is a member of no role")
            }
            Decision::NotAllowed(titles) => write!(f, "denied: no rule of {} allows it", titles.join(" or ")),
        }
    }
}
