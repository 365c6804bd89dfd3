//! Description that the node gives of itself: the responses to `initialize` and `server/discover`.

use std::sync::Arc;

use super::{EncodedResponse, Pipeline, Rejected, Reply, RequestContext, bounds};
use crate::auth::ClientKey;
use crate::mcp::refusal::Refusal;
use crate::mcp::{
    Catalog, ClientCapabilities, Era, LEGACY_LATEST, RawJson, RawObject, Request, RpcError, Version, raw,
};
use crate::session::{Session, SessionParams, Shortage};
use crate::util::clock;

/// Longest `clientInfo` of `initialize`, which is kept as long as the session.
const CLIENT_INFO_BYTES_MAX: usize = 4_096;
/// Longest `capabilities` of `initialize`, which are kept as long as the session.
const CAPABILITIES_BYTES_MAX: usize = 16_384;
/// Most sessions that are ended to open one.
const EVICTIONS_MAX: usize = 4;

impl Pipeline {
    /// Opens a session. A client with an unknown version gets the newest legacy version.
    pub(super) fn initialize(
        &self,
        request: &Request,
        catalog: &Catalog,
        from: &RequestContext,
    ) -> Result<Reply, Rejected> {
        if !from.has_headers() && self.session(from).is_ok() {
            let text = "this connection already has a session";
            return Err(Rejected::of(&request.id, RpcError::invalid_request(text)));
        }
        let params =
            self.read_session_params(request, from).map_err(|error| Rejected::of(&request.id, error))?;
        let version = params.version;
        let session = self
            .open_session(None, &params)
            .map_err(|refusal| Rejected::of(&request.id, RpcError::from(refusal)))?;
        self.recorder.session_opened();
        self.release_unless_owner(&session);
        let mut result = RawObject::new();
        result.set("protocolVersion", raw(version.as_str()));
        result.set("capabilities", catalog.capabilities.0.to_raw());
        result.set("serverInfo", self.server_info.clone());
        if let Some(instructions) = &catalog.instructions {
            result.set("instructions", raw(&**instructions));
        }
        let outcome = EncodedResponse::result(&request.id, &result.to_raw());
        Ok(Reply::Opened(outcome, session))
    }

    /// Opens a session, or rebuilds the session `id`. If there is no room, the client with the most sessions
    /// loses one.
    pub(super) fn open_session(
        &self,
        id: Option<&str>,
        params: &SessionParams,
    ) -> Result<Arc<Session>, Refusal> {
        let (now_ms, client) = (clock::monotonic_ms(), ClientKey::of(&params.principal, params.address));
        let mut opened = self.sessions.open(id, params.clone(), now_ms);
        for _ in 0..EVICTIONS_MAX {
            let is_freed = match opened {
                Err(Refusal::SessionsFull) => self.evict_session(Shortage::Sessions, Some(client)),
                Err(Refusal::SessionBytesFull) => self.free_session_bytes(params.described_bytes, client),
                _ => false,
            };
            if !is_freed {
                break;
            }
            opened = self.sessions.open(id, params.clone(), now_ms);
        }
        opened
    }

    fn read_session_params(
        &self,
        request: &Request,
        from: &RequestContext,
    ) -> Result<SessionParams, RpcError> {
        let bad = |what: &str| RpcError::invalid_params(format!("initialize: {what}")).with_status(400);
        let params = &request.params;
        let asked = params
            .text("protocolVersion")
            .ok_or_else(|| bad("protocolVersion is missing or not a string"))?;
        let version = Version::known(&asked).filter(|version| version.era() == Era::Legacy);
        let capabilities = bounds::described(params, "capabilities", CAPABILITIES_BYTES_MAX)?;
        let client_info = bounds::described(params, "clientInfo", CLIENT_INFO_BYTES_MAX)?;
        let bytes = |raw: Option<&RawJson>| raw.map_or(0, |raw| raw.get().len());
        let declared = match capabilities {
            Some(capabilities) => ClientCapabilities::read(&capabilities.detached())?,
            None => ClientCapabilities::default(),
        };
        Ok(SessionParams {
            described_bytes: bytes(capabilities) + bytes(client_info) + declared.table_bytes(),
            address: from.client.address,
            principal: from.client.principal.clone(),
            version: version.unwrap_or(LEGACY_LATEST),
            capabilities: declared.shared(),
            created_unix_ms: from.has_headers().then(clock::unix_ms),
            client_info: client_info.map(RawJson::detached),
        })
    }
}
