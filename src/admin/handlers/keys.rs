//! `/cluster/keys`: the API keys. A key itself never reaches a node here, only its hash.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use erlmcp_ledger::{ApiKey, Command, Ledger};

use super::request::{self, AdminReply, AdminRequest, Sender, check_token};
use crate::admin::context::Admin;
use crate::api::{AddKey, KeyEntry, KeyList, RemoveKey};
use crate::util::clock;

/// `GET /cluster/keys`.
pub(crate) async fn list(State(admin): State<Arc<Admin>>, headers: HeaderMap) -> AdminReply<KeyList> {
    check_token(&admin, &headers)?;
    Ok(Json(report(&admin.source.replica.view().ledger, None)))
}

/// All keys, or the one with this `name`.
fn report(ledger: &Ledger, name: Option<&str>) -> KeyList {
    let now_s = clock::unix_ms() / 1000;
    let keys = ledger.keys().iter().filter(|(own, _)| name.is_none_or(|name| name == *own));
    let keys = keys.map(|(name, key)| KeyEntry {
        name: name.clone(),
        created_at_unix_s: key.created_s,
        expires_at_unix_s: key.expires_s,
        expired: key.expires_s.is_some_and(|expires_s| now_s >= expires_s),
    });
    KeyList { keys: keys.collect() }
}

/// `POST /cluster/keys {"name":"ci","sha256":"HEX","expires_in_s":N}`.
pub(crate) async fn add(
    State(admin): State<Arc<Admin>>,
    AdminRequest(AddKey { name, sha256, expires_in_s }, from): AdminRequest<AddKey>,
) -> AdminReply<KeyList> {
    let created_s = clock::unix_ms() / 1000;
    let key = ApiKey {
        hash: sha256,
        created_s,
        expires_s: expires_in_s.map(|time_s| created_s.saturating_add(time_s)),
    };
    put(&admin, from, ("add", &name), Command::AddKey { name: name.clone(), key }).await
}

/// `POST /cluster/keys/remove {"name":"ci"}`.
pub(crate) async fn remove(
    State(admin): State<Arc<Admin>>,
    AdminRequest(RemoveKey { name }, from): AdminRequest<RemoveKey>,
) -> AdminReply<KeyList> {
    put(&admin, from, ("remove", &name), Command::RemoveKey { name: name.clone() }).await
}

async fn put(
    admin: &Admin,
    from: Sender,
    (verb, name): (&str, &str),
    command: Command,
) -> AdminReply<KeyList> {
    let done = request::put(&admin.source.replica, command).await;
    let done = done.map_err(|error| request::refusal(&admin.source, &error));
    let index = from.log(&format!("{verb} the key {name:?}"), done)?;
    Ok(Json(report(&*request::wait_in_effect(admin, index, "key list").await?, Some(name))))
}
