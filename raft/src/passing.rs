//! Passes on requests that another member could not send to the leader itself, as that does not answer it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;

use crate::admin::{LEAD, REMOVABLE};
use crate::core::Core;
use crate::join::JOIN;
use crate::peer_client::PeerChannel;
use crate::peer_error::{PeerError, PeerRefusal};
use crate::peer_server::{PeerReply, PeerRequest};
use crate::propose::PROPOSE;
use crate::way::{PASS, Passed};

/// The longest wait for the leader's answer. The sender has a limit of its own.
const PASS_TIME: Duration = Duration::from_secs(10);

impl Core {
    /// Takes a request that another member could not bring to the leader.
    pub(crate) async fn serve_passed(self: Arc<Self>, request: PeerRequest) -> PeerReply {
        let Passed { path, body, from } = request.read()?;
        let sender = from.as_deref().map_or(Ok(request.from), str::parse);
        let sender = sender.map_err(|()| PeerRefusal::unreadable("no sender"))?;
        if self.is_leader() {
            let request = PeerRequest { from: sender, body: Bytes::from(body.get().to_owned()) };
            return match path.as_str() {
                PROPOSE => self.serve_propose(request).await,
                JOIN => self.serve_join(request).await,
                LEAD => self.serve_lead(request).await,
                REMOVABLE => self.serve_removable(request).await,
                _ => Err(PeerRefusal::new(StatusCode::NOT_FOUND, "no_route", "nothing to pass on")),
            };
        }
        let leader = self.known_leader().filter(|_| from.is_none());
        let Some(leader) = leader.filter(|leader| self.links().reaches(leader.id)) else {
            return Err(self.refuse_not_leader());
        };
        let body = Passed::to_body(&path, body.get().as_bytes(), Some(sender));
        let answer = self.client.post(&leader.target(), PeerChannel::Control, PASS, body, PASS_TIME).await;
        answer.map_err(|error| match error {
            PeerError::Refused { refusal, .. } => refusal,
            PeerError::Unreachable { .. } => PeerRefusal::new(StatusCode::BAD_GATEWAY, "unreachable", error),
            _ => PeerRefusal::new(StatusCode::GATEWAY_TIMEOUT, "maybe", error),
        })
    }
}
