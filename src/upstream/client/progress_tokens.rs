//! Progress tokens in server requests to clients, made unique among the upstreams of a session.
//!
//! Upstreams use small numbers, so two of them may have the same. A client reports its progress on a server
//! request under the token `<upstream>/<token>`, which leads back to the upstream that asked.

use crate::mcp::{Notification, RawJson, RawObject, raw};

/// `params` of a server request of `upstream`, with its token for the client.
pub(super) fn expose(upstream: &str, mut params: RawObject) -> RawObject {
    let Ok(Some(mut meta)) = params.read::<RawObject>("_meta") else { return params };
    if let Some(upstream_token) = meta.get("progressToken") {
        let token = raw(&format!("{upstream}/{}", upstream_token.get()));
        meta.set("progressToken", token);
        params.set("_meta", meta.to_raw());
    }
    params
}

/// The notification of a client's progress with the token of `upstream`; `None` if another one asked.
pub(in crate::upstream) fn upstream_token(upstream: &str, progress: &Notification) -> Option<Notification> {
    let token = progress.params.text("progressToken")?;
    let upstream_token = RawJson::parse(token.strip_prefix(upstream)?.strip_prefix('/')?.to_owned()).ok()?;
    let mut notification = progress.clone();
    notification.params.set("progressToken", upstream_token);
    Some(notification)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mcp::Method;

    #[test]
    fn a_token_leads_back_to_the_upstream_that_asked() {
        for token in ["7", r#""a/b""#] {
            let server_request = format!(r#"{{"_meta":{{"progressToken":{token}}},"message":"?"}}"#);
            let expose = expose("one", RawObject::parse(&server_request).unwrap());
            let meta = expose.read::<RawObject>("_meta").unwrap().unwrap();
            let mut params = RawObject::new();
            params.set("progressToken", meta.get("progressToken").unwrap().to_owned());
            let progress = Notification { method: Method::Progress, params, charge: None };
            let back = upstream_token("one", &progress).unwrap();
            assert_eq!(back.params.get("progressToken").unwrap().get(), token);
            assert!(upstream_token("on", &progress).is_none() && upstream_token("two", &progress).is_none());
        }
    }
}
