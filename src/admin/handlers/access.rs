//! `/cluster/access`: the roles file, what a new one changes, and the rule that decides one case.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use erlmcp_ledger::{Command, ROLES_PART_BYTES_MAX, ROLES_PARTS_MAX, RolesPart};
use erlmcp_peer::random;
use erlmcp_raft::AdminError;

use super::request::{self, AdminRefusal, AdminReply, AdminRequest, check_token};
use crate::access::{Decision, KEY_PREFIX, Rights, Roles, Usable};
use crate::admin::context::Admin;
use crate::api::{AppliedRoles, ApplyRoles, Explain, Explanation, RightsChange, RolesReport};
use crate::auth::{ANONYMOUS, Principal};
use crate::mcp::ListKind;
use crate::pipeline::Snapshot;

/// Bytes of a file in one command. JSON takes two bytes at most for a character that TOML allows.
const PART_BYTES: usize = ROLES_PART_BYTES_MAX / 2 - 1;
/// The largest roles file, in bytes.
const ROLES_BYTES_MAX: usize = 256 * 1024;
const _: () = assert!(ROLES_BYTES_MAX < ROLES_PARTS_MAX * (PART_BYTES - 4));
/// Largest request with a file, in bytes.
const BODY_BYTES_MAX: usize = 3 * ROLES_BYTES_MAX;

/// `GET /cluster/access`.
pub(crate) async fn show(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> AdminReply<RolesReport> {
    check_token(&admin, &headers)?;
    let file = admin.source.replica.view().ledger.roles().cloned();
    Ok(Json(
        file.map(|file| RolesReport { revision: file.revision, text: file.parts.concat() })
            .unwrap_or_default(),
    ))
}

/// `POST /cluster/access {"file":"access.toml","text":"...","dry_run":false}`.
pub(crate) async fn apply(
    State(admin): State<Arc<Admin>>,
    AdminRequest(ApplyRoles { file, text, dry_run }, from): AdminRequest<ApplyRoles, BODY_BYTES_MAX>,
) -> AdminReply<AppliedRoles> {
    let invalid =
        |cause| AdminRefusal(StatusCode::BAD_REQUEST, format!("{file}: {cause}; nothing was changed"));
    if text.len() > ROLES_BYTES_MAX {
        return Err(invalid(format!("it has {} bytes, and the limit is {ROLES_BYTES_MAX}", text.len())));
    }
    let roles = Roles::parse(&text).map_err(invalid)?;
    let (snapshot, principals) = (admin.snapshots.borrow().clone(), principals(&admin));
    let mut report = AppliedRoles { dry_run, ..difference(&snapshot, &roles, &principals) };
    if !dry_run {
        let done = write(&admin, &text).await.map_err(|error| request::refusal(&admin.source, &error));
        let index = from.log("apply a roles file", done)?;
        let ledger = request::wait_in_effect(&admin, index, "access show").await?;
        report.revision = ledger.roles().map_or(0, |file| file.revision);
    }
    Ok(Json(report))
}

/// Writes the file `text` in parts, and returns the log index of the last.
async fn write(admin: &Admin, text: &str) -> Result<u64, AdminError> {
    let (draft, mut index, mut rest) = (u64::from_le_bytes(random::bytes()), 0, text);
    loop {
        let (text, after) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
        let part = RolesPart { draft, index, text: text.to_owned(), is_last: after.is_empty() };
        let written = request::put(&admin.source.replica, Command::WriteRoles(part)).await?;
        if after.is_empty() {
            return Ok(written);
        }
        (index, rest) = (index + 1, after);
    }
}

/// All that can be clients of this node.
fn principals(admin: &Admin) -> Vec<Principal> {
    let keys = admin.source.replica.view().ledger.keys().clone();
    let keys = keys.keys().map(|name| Principal::from([KEY_PREFIX, name].concat().as_str()));
    (!admin.source.is_access_required).then_some(Principal::ANONYMOUS).into_iter().chain(keys).collect()
}

/// Who gains and loses what if `roles` replace those of `snapshot`, and what matches nothing in them.
fn difference(snapshot: &Snapshot, roles: &Roles, principals: &[Principal]) -> AppliedRoles {
    let (access, none) = (&snapshot.access, Roles::default());
    let before = access.roles().unwrap_or(&none);
    let of_principals =
        principals.iter().map(|one| (one.to_string(), (access.rights(one), roles.rights(one))));
    let endpoints: BTreeSet<&str> = before.endpoints().chain(roles.endpoints()).collect();
    let of_endpoints = endpoints
        .iter()
        .map(|name| (format!("/mcp/{name}"), (before.of_endpoint(name), roles.of_endpoint(name))));
    let mut alike: HashMap<(Rights, Rights), Vec<String>> = HashMap::new();
    of_principals.chain(of_endpoints).for_each(|(who, both)| alike.entry(both).or_default().push(who));
    snapshot.routes.with_entries(|names, entries| {
        let allowed = |rights: &Rights| {
            let text = |(name, entry): (&String, &Usable<'_>)| match rights.decide(*entry) {
                Decision::Allowed(_) => Some(format!("{} {name}", entry.kind.noun())),
                limited @ Decision::Limited(_) => Some(format!("tool {name} ({})", limited.conditions())),
                Decision::Denied(_) | Decision::NotAllowed(_) => None,
            };
            names.iter().zip(entries).filter_map(text).collect::<BTreeSet<_>>()
        };
        let changes = alike.into_iter().map(|((before, after), who)| {
            let (before, after) = (allowed(&before), allowed(&after));
            RightsChange {
                who,
                gains: (&after - &before).into_iter().collect(),
                loses: (&before - &after).into_iter().collect(),
            }
        });
        let mut changes: Vec<_> =
            changes.filter(|change| change.gains.len() + change.loses.len() > 0).collect();
        changes.sort_by(|one, other| one.who.cmp(&other.who));
        AppliedRoles {
            revision: access.revision(),
            dry_run: true,
            changes,
            warnings: roles.warnings(principals, entries),
        }
    })
}

/// `POST /cluster/access/explain {"principal":"key:ci","name":"github__create_issue","endpoint":"review"}`.
pub(crate) async fn explain(
    State(admin): State<Arc<Admin>>,
    AdminRequest(Explain { principal, name, endpoint }, _): AdminRequest<Explain>,
) -> AdminReply<Explanation> {
    let snapshot = admin.snapshots.borrow().clone();
    let missing = |reason: String| Err(AdminRefusal(StatusCode::NOT_FOUND, reason));
    let principal = Principal::from(principal.as_str());
    if !principals(&admin).contains(&principal) {
        return missing(format!(
            "{principal} is no client of this node. Name \"key:NAME\" (see: erlmcp-node key list), or \
             \"{ANONYMOUS}\" if access is open"
        ));
    }
    let principal = principal.at(endpoint.as_deref());
    if principal.endpoint().is_some_and(|name| !snapshot.access.has_endpoint(name)) {
        return missing(format!(
            "there is no endpoint {:?}; see: erlmcp-node access show",
            endpoint.unwrap_or_default()
        ));
    }
    let rights = snapshot.access.rights(&principal);
    let decided = snapshot.routes.with_entries(|names, entries| {
        let listed =
            names.iter().zip(entries).find(|(exposed, _)| **exposed == name).map(|(_, entry)| *entry);
        // Resources need not be listed.
        let kind = ListKind::Resources;
        let own =
            entries.iter().find_map(|entry| Some((entry.upstream, kind.unprefixed(entry.upstream, &name)?)));
        let unlisted =
            own.as_ref().map(|(upstream, name)| Usable { kind, upstream, name, is_read_only: false });
        listed.or(unlisted).map(|entry| rights.decide(entry))
    });
    match decided {
        Some(decision) => Ok(Json(Explanation { allowed: decision.shows(), reason: decision.to_string() })),
        None => missing(format!(
            "{name:?} is no tool, prompt or resource of this node; see: erlmcp-node tools list"
        )),
    }
}
