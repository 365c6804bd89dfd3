//! The peer port on the wire: what it lets through, what it turns away, and in which order.
#![allow(clippy::unwrap_used, reason = "a helper that fails has failed its test")]

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::Incarnation;
use erlmcp_peer::{
    ClusterSecret, NodeTag, PeerAuth, PeerChannel, PeerClient, PeerClock, PeerError, PeerRefusal,
    PeerRequest, PeerRoutes, PeerServer, Target, to_body,
};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

const TIME: Duration = Duration::from_secs(60);
const SECRET: &str = "0123456789abcdef:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const OTHER_KEY: &str = "0123456789abcdef:00000000000000000000000000000000000000000000000000000000000000ff";

fn tag(id: u64) -> NodeTag {
    NodeTag { id, incarnation: Incarnation::new(u128::from(id)) }
}

fn auth(id: u64, secret: &str) -> PeerAuth {
    PeerAuth::new(ClusterSecret::from_text(secret).unwrap(), tag(id), PeerClock::start())
}

/// A server of node 2 that answers `/echo` with the sender's id and the body's length, and its target.
fn serve() -> (PeerServer, Target) {
    let echo = |(), request: PeerRequest| async move { Ok(to_body(&(request.from.id, request.body.len()))) };
    let shout = |(), request: PeerRequest| async move { Ok(Bytes::from(request.body.to_ascii_uppercase())) };
    let routes = PeerRoutes::default().post("/echo", 10, &(), echo).post("/tool-name", 1_000, &(), shout);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = PeerServer::start(listener, auth(2, SECRET), routes).unwrap();
    let target = Target { address: server.address().to_string(), node: Some(tag(2)) };
    (server, target)
}

async fn post(
    client: &PeerClient,
    target: &Target,
    path: &str,
    body: &'static [u8],
) -> Result<Bytes, PeerError> {
    client.post(target, PeerChannel::Control, path, Bytes::from_static(body), TIME).await
}

fn code(outcome: Result<Bytes, PeerError>) -> String {
    match outcome {
        Err(PeerError::Refused { refusal, .. }) => refusal.code,
        Err(PeerError::Unproven { code, .. }) => format!("unproven {code}"),
        other => panic!("not refused: {other:?}"),
    }
}

/// Sends bytes without TLS and reads until the other side closes.
async fn raw(target: &Target, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(&target.address).await.unwrap();
    let mut response = Vec::new();
    // The port may reset the connection.
    let _ = stream.write_all(request).await;
    let _ = tokio::time::timeout(TIME, stream.read_to_end(&mut response)).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// The bytes of one direction of a connection.
type Capture = Arc<Mutex<Vec<u8>>>;

/// A proxy for one connection to `target`, and what it has passed on to the server and to the client.
async fn recording_proxy(target: &Target) -> (Target, [Capture; 2]) {
    async fn record(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, capture: Capture) {
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = from.read(&mut bytes).await {
            capture.lock().extend(&bytes[..read]);
            let _ = to.write_all(&bytes[..read]).await;
        }
    }
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let between = Target { address: proxy.local_addr().unwrap().to_string(), node: target.node };
    let captures = <[Capture; 2]>::default();
    let ([sent, received], address) = (captures.clone(), target.address.clone());
    tokio::spawn(async move {
        let near = proxy.accept().await.unwrap().0.into_split();
        let far = TcpStream::connect(address).await.unwrap().into_split();
        tokio::join!(record(near.0, far.1, sent), record(far.0, near.1, received));
    });
    (between, captures)
}

#[tokio::test]
async fn a_peer_is_served_and_named() {
    let (server, target) = serve();
    let client = PeerClient::new(auth(1, SECRET));
    assert_eq!(post(&client, &target, "/echo", b"0123456789").await.unwrap(), "[1,10]");
    assert_eq!(code(post(&client, &target, "/nowhere", b"").await), "no_route");
    server.stop().await;
}

#[tokio::test]
async fn a_body_over_the_limit_of_its_route_is_refused() {
    let (server, target) = serve();
    let client = PeerClient::new(auth(1, SECRET));
    assert_eq!(code(post(&client, &target, "/echo", b"0123456789+").await), "too_large");
    server.stop().await;
}

#[tokio::test]
async fn plain_http_gets_one_sentence_and_is_not_served() {
    let (server, target) = serve();
    let request = format!("POST /echo HTTP/1.1\r\nerlmcp-from: {}\r\nerlmcp-to: -\r\n\r\n", tag(1));
    let response = raw(&target, request.as_bytes()).await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 400"), "{response}");
    assert!(body.contains("accepts only TLS") && body.lines().count() == 1, "{response}");
    server.stop().await;
}

#[tokio::test]
async fn another_cluster_another_secret_and_another_node_are_different_errors() {
    let (server, target) = serve();
    let other_cluster = PeerClient::new(auth(1, "quite another secret of another cluster"));
    assert_eq!(code(post(&other_cluster, &target, "/echo", b"").await), "unproven other_cluster");
    let other_secret = PeerClient::new(auth(1, OTHER_KEY));
    assert_eq!(code(post(&other_secret, &target, "/echo", b"").await), "unproven wrong_secret");
    let client = PeerClient::new(auth(1, SECRET));
    let other_node = Target { node: Some(tag(3)), ..target };
    assert_eq!(code(post(&client, &other_node, "/echo", b"").await), "misdirected");
    server.stop().await;
}

/// Responds to every request with `response`, whoever sends it.
async fn outsider(response: Vec<u8>) -> Target {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = [0; 4096];
            assert!(stream.read(&mut head).await.unwrap() > 0);
            stream.write_all(&response).await.unwrap();
        }
    });
    Target { address, node: Some(tag(2)) }
}

#[tokio::test]
async fn responses_from_another_process_on_a_dead_peers_port_are_ignored() {
    let client = PeerClient::new(auth(1, SECRET));
    for (status, body) in [("200 OK", r#""Success""#), ("410 Gone", r#"{"error":"removed","message":"go"}"#)]
    {
        let length = body.len();
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
        let target = outsider(response.into()).await;
        for node in [target.node, None] {
            let error = post(&client, &Target { node, ..target.clone() }, "/echo", b"").await.unwrap_err();
            assert!(error.code().is_none(), "an unauthenticated response decides nothing: {error}");
            assert_eq!(code(Err(error)), "unproven not_a_peer");
        }
    }
}

#[tokio::test]
async fn a_capture_of_the_port_shows_no_path_header_or_body() {
    let (server, target) = serve();
    let (between, captures) = recording_proxy(&target).await;
    let response = post(&PeerClient::new(auth(1, SECRET)), &between, "/tool-name", b"argument").await;
    assert_eq!(response.unwrap(), "ARGUMENT");
    let captured = captures.map(|capture| String::from_utf8_lossy(&capture.lock()).into_owned()).concat();
    assert!(captured.contains("0123456789abcdef.peer"), "the server name is not encrypted");
    for text in ["tool-name", "argument", "ARGUMENT", "erlmcp-from", "HTTP/1.1"] {
        assert!(!captured.contains(text), "{text}");
    }
    server.stop().await;
}

#[tokio::test]
async fn a_recorded_connection_cannot_be_replayed_to_either_side() {
    let served = Arc::new(Mutex::new(0));
    let count = |served: Arc<Mutex<u32>>, _| async move {
        *served.lock() += 1;
        Ok(Bytes::new())
    };
    let routes = PeerRoutes::default().post("/count", 0, &served, count);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = PeerServer::start(listener, auth(2, SECRET), routes).unwrap();
    let target = Target { address: server.address().to_string(), node: Some(tag(2)) };
    let client = PeerClient::new(auth(1, SECRET));
    let (between, captures) = recording_proxy(&target).await;
    post(&client, &between, "/count", b"").await.unwrap();
    let [sent, received] = captures.map(|capture| capture.lock().clone());

    // The first record is the client's hello; the rest follows the server's response, as it did before.
    let (hello, rest) = sent.split_at(5 + usize::from(u16::from_be_bytes([sent[3], sent[4]])));
    let mut stream = TcpStream::connect(&target.address).await.unwrap();
    stream.write_all(hello).await.unwrap();
    stream.read_u8().await.unwrap();
    stream.write_all(rest).await.unwrap();
    let _ = tokio::time::timeout(TIME, stream.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(*served.lock(), 1);
    assert_eq!(code(post(&client, &outsider(received).await, "/count", b"").await), "unproven not_a_peer");
    server.stop().await;
}

#[tokio::test]
async fn invalid_data_is_refused_and_the_port_stays_open() {
    let (server, target) = serve();
    for junk in [&b"\0\0\0\0\r\n\r\n"[..], b"\x16\x03\x01\x00\x04\x01\0\0\0", &[0x16; 64 * 1024]] {
        let response = raw(&target, junk).await;
        assert!(response.is_empty() || response.starts_with('\x15'), "not a TLS alert: {response:?}");
    }
    let client = PeerClient::new(auth(1, SECRET));
    assert_eq!(post(&client, &target, "/echo", b"").await.unwrap(), "[1,0]");
    server.stop().await;
}

#[tokio::test]
async fn a_refused_connection_is_certain_failure_and_a_lost_response_is_not() {
    let client = PeerClient::new(auth(1, SECRET));
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let outcome = post(&client, &Target { address: closed, node: None }, "/echo", b"").await.unwrap_err();
    assert!(matches!(outcome, PeerError::Unreachable { .. }), "{outcome}");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = Target { address: silent.local_addr().unwrap().to_string(), node: None };
    let sent = client.post(&target, PeerChannel::Control, "/echo", Bytes::new(), Duration::from_millis(50));
    let outcome = sent.await.unwrap_err();
    assert!(matches!(outcome, PeerError::Lost { .. }), "{outcome}");
}

#[tokio::test]
async fn a_refusal_carries_its_status() {
    let refuse = |(), _| async { Err(PeerRefusal::new(StatusCode::CONFLICT, "taken", "it is taken")) };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let routes = PeerRoutes::default().post("/no", 0, &(), refuse);
    let server = PeerServer::start(listener, auth(2, SECRET), routes).unwrap();
    let target = Target { address: server.address().to_string(), node: None };
    let outcome = post(&PeerClient::new(auth(1, SECRET)), &target, "/no", b"").await.unwrap_err();
    let PeerError::Refused { refusal: PeerRefusal { status, code, message, .. }, .. } = outcome else {
        panic!("{outcome}")
    };
    assert_eq!((status, code.as_str(), message.as_str()), (StatusCode::CONFLICT, "taken", "it is taken"));
    server.stop().await;
}

#[tokio::test]
async fn heartbeats_arrive_although_a_new_connection_takes_longer_than_their_timeout() {
    let (_server, direct) = serve();
    let heartbeat_time = Duration::from_millis(100);
    let slow = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target { address: slow.local_addr().unwrap().to_string(), node: direct.node };
    tokio::spawn(async move {
        while let Ok((mut near, _)) = slow.accept().await {
            let mut far = TcpStream::connect(&direct.address).await.unwrap();
            tokio::spawn(async move {
                tokio::time::sleep(3 * heartbeat_time).await;
                tokio::io::copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    let client = PeerClient::new(auth(1, SECRET));
    let heartbeat = || client.post(&target, PeerChannel::Heartbeat, "/echo", Bytes::new(), heartbeat_time);
    let arrived = async { while heartbeat().await.is_err() {} };
    tokio::time::timeout(TIME, arrived).await.expect("no heartbeat got its response in time");
}
