//! Responses that many clients share: lists and `server/discover`. Each version is encoded once.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{EncodedResponse, Pipeline, Reply};
use crate::mcp::{
    Catalog, Era, ListKind, Method, RawJson, RawObject, Request, Routing, Version, add_cache_meta,
    add_server_meta, encode_result_parts, raw,
};
use crate::util::clock;

/// Time for which a client may cache `server/discover`; listeners are notified of changed lists at once.
const DISCOVER_TTL_MS: u64 = 60_000;

/// The response to `server/discover` of the newest catalog.
#[derive(Default)]
pub(super) struct Discovered(Mutex<Option<(Arc<Catalog>, RawJson)>>);

impl Pipeline {
    /// Resolves when `method` may be answered: lists, and what the node says of itself, wait until all
    /// upstreams have started for the first time, or have taken too long. Many clients ask only once.
    pub(super) async fn lists_whole(&self, era: Era, method: &Method) {
        let is_asked_once = matches!(method.routing(), Routing::List(_))
            || matches!(method, Method::Initialize | Method::Discover);
        if is_asked_once && !self.router.routes().has_started(era) {
            self.router.routes().started(era).await;
        }
    }

    /// The requested page of the list `kind`.
    pub(super) fn list(&self, era: Era, kind: ListKind, request: &Request) -> Reply {
        let started_us = clock::monotonic_us();
        let stamp = |result: RawJson| match (era, request.method.ttl_ms()) {
            (Era::Legacy, _) => result,
            (Era::Modern, None) => add_server_meta(&result, &self.server_info),
            (Era::Modern, Some(ttl_ms)) => {
                add_server_meta(&add_cache_meta(&result, ttl_ms, "private"), &self.server_info)
            }
        };
        let page = self.router.routes().page(era, kind, &request.params, stamp);
        self.count_response(&request.method, started_us, page.as_ref().err().map(|error| error.code));
        match page {
            Ok(page) => Reply::List(encode_result_parts(&request.id, page)),
            Err(error) => Reply::Response(EncodedResponse::error(&request.id, &error)),
        }
    }

    /// The result of `server/discover`.
    pub(super) fn discover(&self) -> RawJson {
        let catalog = self.router.routes().catalog(Era::Modern);
        let mut newest = self.discovered.0.lock();
        match &*newest {
            Some((of, result)) if Arc::ptr_eq(of, &catalog) => result.clone(),
            _ => {
                let result = self.discovered_now(&catalog);
                *newest = Some((catalog, result.clone()));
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
