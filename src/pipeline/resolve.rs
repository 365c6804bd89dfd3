//! The phase `resolve`: the upstream of a message, and the name there. The router finds them.

use std::sync::Arc;

use bytes::Bytes;

use super::context::Inbound;
use super::parse::{Parsed, parse};
use super::{Pipeline, Rejected, Reply, headers};
use crate::access::Rights;
use crate::mcp::{Era, Method, Request};
use crate::router::{Resolved, Routes};

impl Pipeline {
    /// Resolves the name in `parsed`. An unknown name is a result too: its error comes from `dispatch`.
    ///
    /// # Errors
    /// The `Mcp-Param-*` headers differ from the arguments of the tool, or these have two readings.
    pub(super) async fn resolve(&self, parsed: &Parsed, from: &Inbound<'_>) -> Result<Resolved, Rejected> {
        let (routes, rights, era) = (from.snapshot.routes.clone(), from.rights(), parsed.era());
        let Some(request) = parsed.request() else { return Ok(routes.resolve(&rights, era, None)) };
        let resolved = self.resolve_when_listed(routes, &rights, era, request).await;
        let sent = Some(&*from.context.headers).filter(|_| era == Era::Modern && from.context.has_headers());
        headers::check_params(sent, request, resolved.header_params())
            .map_err(|error| parsed.reject(error))?;
        Ok(resolved)
    }

    /// Resolves `request` in `routes`, after the wait for starting upstreams that it may need.
    pub(super) async fn resolve_when_listed(
        &self,
        mut routes: Arc<Routes>,
        rights: &Rights,
        era: Era,
        request: &Request,
    ) -> Resolved {
        while routes.must_wait(rights, era, request) {
            Box::pin(routes.started(era)).await;
            // A reload ends the wait, and may have stopped the upstreams of these routes.
            routes = self.routes();
        }
        routes.resolve(rights, era, Some(request))
    }

    /// On a connection that carries further messages, these must not wait behind a request that waits in
    /// `resolve`. Returns its reply for later if `frame` is such a request.
    pub(super) fn defer(self: &Arc<Self>, frame: &Bytes, from: &Inbound<'_>) -> Option<Reply> {
        let routes = &from.snapshot.routes;
        if from.context.has_headers() || routes.has_started(Era::Legacy) && routes.has_started(Era::Modern) {
            return None;
        }
        let parsed = parse(frame.clone(), from.context).ok()?;
        // What follows `initialize` needs its session.
        let request = parsed.request().filter(|request| request.method != Method::Initialize)?;
        if !routes.must_wait(&from.rights(), parsed.era(), request) {
            return None;
        }
        let (pipeline, frame, from) = (self.clone(), frame.clone(), from.detached());
        let reply = Box::pin(async move {
            match pipeline.run(frame, &from.inbound()).await {
                Reply::Later(_, forwarded) => forwarded.await,
                reply => reply,
            }
        });
        Some(Reply::Later(Some(request.id.clone()), reply))
    }
}
