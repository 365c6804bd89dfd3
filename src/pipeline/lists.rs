//! Responses that many clients share: lists and `server/discover`. Each version is encoded once.

use std::sync::Arc;

use parking_lot::Mutex;

use super::authorize::Permitted;
use super::{EncodedResponse, Pipeline, Reply};
use crate::mcp::{
    Catalog, Era, ListKind, RawJson, RawObject, Request, Version, add_cache_meta, add_server_meta,
    encode_result_parts, raw,
};

/// Time for which a client may cache `server/discover`; listeners are notified of changed lists at once.
const DISCOVER_TTL_MS: u64 = 60_000;

/// The response to `server/discover` of the newest catalog.
#[derive(Default)]
pub(super) struct Discovered(Mutex<Option<(Arc<Catalog>, RawJson)>>);

impl Pipeline {
    /// The requested page of the list `kind`.
    pub(super) fn list(&self, permitted: &Permitted, era: Era, kind: ListKind, request: &Request) -> Reply {
        let stamp = |result: RawJson| match (era, request.method.ttl_ms()) {
            (Era::Legacy, _) => result,
            (Era::Modern, None) => add_server_meta(&result, &self.server_info),
            (Era::Modern, Some(ttl_ms)) => {
                add_server_meta(&add_cache_meta(&result, ttl_ms, "private"), &self.server_info)
            }
        };
        match permitted.page(kind, &request.params, stamp) {
            Ok(page) => Reply::List(encode_result_parts(&request.id, page)),
            Err(error) => Reply::Response(EncodedResponse::error(&request.id, &error)),
        }
    }

    /// The result of `server/discover`.
    pub(super) fn discover(&self, catalog: &Arc<Catalog>) -> RawJson {
        let mut newest = self.discovered.0.lock();
        match &*newest {
            Some((of, result)) if Arc::ptr_eq(of, catalog) => result.clone(),
            _ => {
                let result = self.discovered_now(catalog);
                *newest = Some((catalog.clone(), result.clone()));
                result
            }
        }
    }

    fn discovered_now(&self, catalog: &Catalog) -> RawJson {
        let mut result = RawObject::new();
        result.set("supportedVersions", raw(Version::all(Era::Modern)));
        result.set("capabilities", catalog.capabilities.0.to_raw());
        if let Some(instructions) = &catalog.instructions {
            result.set("instructions", raw(&**instructions));
        }
        add_server_meta(&add_cache_meta(&result.to_raw(), DISCOVER_TTL_MS, "private"), &self.server_info)
    }
}
