//! The peer port after the handshake, with bytes that `PeerClient` never sends.

use erlmcp_ledger::Incarnation;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::tls::Protocol;
use crate::{ClusterSecret, NodeTag, PeerAuth, PeerClock, PeerRequest, PeerRoutes, PeerServer};

fn serve() -> (PeerServer, PeerAuth) {
    let secret = ClusterSecret::from_text("a secret that a secret store has made").unwrap();
    let auth = PeerAuth::new(secret, NodeTag { id: 1, incarnation: Incarnation::new(1) }, PeerClock::start());
    let routes =
        PeerRoutes::default().post("/echo", 10, &(), |(), request: PeerRequest| async { Ok(request.body) });
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    (PeerServer::start(listener, auth.clone(), routes).unwrap(), auth)
}

/// The status of the response to a request with these `headers`, whose body never comes.
async fn status(headers: &str) -> String {
    let (server, auth) = serve();
    let mut stream = auth.connect(&server.address().to_string(), Protocol::Http1).await.unwrap();
    stream.write_all(format!("POST /echo HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[tokio::test]
async fn a_body_that_is_too_long_or_of_unknown_length_is_refused_before_it_is_read() {
    assert_eq!(status("content-length: 11").await, "413");
    assert_eq!(status("transfer-encoding: chunked").await, "413");
}

#[tokio::test]
async fn a_request_without_a_sender_is_refused_before_its_body_is_read() {
    assert_eq!(status("content-length: 10").await, "400");
}

#[tokio::test]
async fn headers_over_the_limit_are_refused() {
    assert_eq!(status(&format!("x: {}", "y".repeat(16 * 1024))).await, "431");
}

#[tokio::test]
async fn the_port_offers_both_protocols() {
    let (server, auth) = serve();
    for (protocol, alpn) in [(Protocol::Http1, "http/1.1"), (Protocol::Http2, "h2")] {
        let stream = auth.connect(&server.address().to_string(), protocol).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(alpn.as_bytes()));
    }
}
