//! The peer port on the wire: what it lets through, what it turns away, and in which order.
#![allow(clippy::unwrap_used, reason = "a helper that fails has failed its test")]

use std::net::TcpListener;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::Incarnation;
use erlmcp_peer::{
    ClusterSecret, NodeTag, PeerAuth, PeerChannel, PeerClient, PeerClock, PeerError, PeerRefusal,
    PeerRequest, PeerRoutes, PeerServer, Target, to_body,
};
use http::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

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
    let stream = axum::Router::new().route(
        "/relay/{what}",
        axum::routing::post(|request: axum::Extension<PeerRequest>, body: String| async move {
            format!("{} from {}", body.to_uppercase(), request.from.id)
        }),
    );
    let routes = PeerRoutes::default().post("/echo", 10, &(), echo).mount("/relay/", 1_000, stream);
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
        // The receiver cannot sign for one who holds another secret.
        Err(PeerError::Unproven { code, .. }) => format!("unproven {code}"),
        other => panic!("not refused: {other:?}"),
    }
}

/// Sends bytes and reads until the other side closes or pauses after a response.
async fn raw(target: &Target, request: &str) -> String {
    let mut stream = TcpStream::connect(&target.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = vec![0; 4096];
    let read = tokio::time::timeout(TIME, stream.read(&mut response)).await.unwrap().unwrap();
    String::from_utf8_lossy(&response[..read]).into_owned()
}

/// The head of a signed request to `/echo`, for a body of two bytes.
fn signed(body: &str) -> String {
    let headers = auth(1, SECRET).sign("POST", "/echo", body.as_bytes(), Some(tag(2)), 0);
    let mut head = "POST /echo HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n".to_owned();
    for (name, value) in &headers {
        head.push_str(&format!("{name}: {}\r\n", value.to_str().unwrap()));
    }
    head + "\r\n"
}

#[tokio::test]
async fn a_peer_is_served_and_named_and_mounted_routes_are_too() {
    let (server, target) = serve();
    let client = PeerClient::new(auth(1, SECRET));
    assert_eq!(post(&client, &target, "/echo", b"0123456789").await.unwrap(), "[1,10]");
    assert_eq!(post(&client, &target, "/relay/x?y=z", b"hello").await.unwrap(), "HELLO from 1");
    assert_eq!(code(post(&client, &target, "/nowhere", b"").await), "no_route");
    server.stop().await;
}

#[tokio::test]
async fn a_body_over_the_limit_of_its_route_is_refused_before_the_sender_is_known() {
    let (server, target) = serve();
    let client = PeerClient::new(auth(1, SECRET));
    assert_eq!(code(post(&client, &target, "/echo", b"0123456789+").await), "too_large");
    let outsider = "POST /echo HTTP/1.1\r\nhost: x\r\ncontent-length: 11\r\n\r\n";
    assert!(raw(&target, outsider).await.starts_with("HTTP/1.1 413"));
    let endless = "POST /echo HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
    assert!(raw(&target, endless).await.starts_with("HTTP/1.1 413"));
    server.stop().await;
}

#[tokio::test]
async fn an_unauthenticated_request_is_refused_before_its_body_is_read() {
    let (server, target) = serve();
    // The body never comes, and yet there is a response.
    let response = raw(&target, "POST /echo HTTP/1.1\r\nhost: x\r\ncontent-length: 10\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 401") && response.contains("unsigned"), "{response}");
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
async fn outsider(response: String) -> Target {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = [0; 4096];
            assert!(stream.read(&mut head).await.unwrap() > 0);
            stream.write_all(response.as_bytes()).await.unwrap();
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
        let target = outsider(format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}")).await;
        for node in [target.node, None] {
            let error = post(&client, &Target { node, ..target.clone() }, "/echo", b"").await.unwrap_err();
            assert!(matches!(error, PeerError::Unproven { .. }), "{error}");
            assert!(error.code().is_none(), "an unauthenticated response decides nothing: {error}");
        }
    }
}

#[tokio::test]
async fn a_response_recorded_from_a_peer_is_no_response_to_the_next_request() {
    let (server, target) = serve();
    let recorded = raw(&target, &format!("{}hi", signed("hi"))).await;
    assert!(recorded.contains("erlmcp-signature"), "{recorded}");
    server.stop().await;
    let client = PeerClient::new(auth(1, SECRET));
    let error = post(&client, &outsider(recorded).await, "/echo", b"hi").await.unwrap_err();
    assert!(matches!(error, PeerError::Unproven { .. }), "{error}");
}

#[tokio::test]
async fn a_response_with_an_altered_body_is_ignored() {
    let (server, target) = serve();
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let between = Target { address: proxy.local_addr().unwrap().to_string(), ..target.clone() };
    tokio::spawn(async move {
        let (mut client, _) = proxy.accept().await.unwrap();
        let mut peer = TcpStream::connect(&target.address).await.unwrap();
        let mut bytes = vec![0; 4096];
        let read = client.read(&mut bytes).await.unwrap();
        peer.write_all(&bytes[..read]).await.unwrap();
        let read = peer.read(&mut bytes).await.unwrap();
        let altered = String::from_utf8_lossy(&bytes[..read]).replace("[1,2]", "[9,2]");
        client.write_all(altered.as_bytes()).await.unwrap();
    });
    let error = post(&PeerClient::new(auth(1, SECRET)), &between, "/echo", b"hi").await.unwrap_err();
    assert!(matches!(error, PeerError::Lost { .. }), "{error}");
    server.stop().await;
}

#[tokio::test]
async fn a_request_sent_twice_on_the_wire_is_answered_once() {
    let (server, target) = serve();
    let request = format!("{}hi", signed("hi"));
    assert!(raw(&target, &request).await.starts_with("HTTP/1.1 200"));
    let again = raw(&target, &request).await;
    assert!(again.starts_with("HTTP/1.1 401") && again.contains("replayed"), "{again}");
    server.stop().await;
}

#[tokio::test]
async fn a_body_altered_on_the_way_is_refused() {
    let (server, target) = serve();
    let altered = raw(&target, &format!("{}ho", signed("hi"))).await;
    assert!(altered.starts_with("HTTP/1.1 401") && altered.contains("tampered"), "{altered}");
    server.stop().await;
}

#[tokio::test]
async fn a_peer_whose_clock_is_an_hour_off_corrects_itself() {
    let (server, target) = serve();
    for off_ms in [3_600_000, -3_600_000] {
        let clock = PeerClock::start_off_by(off_ms);
        let auth = PeerAuth::new(ClusterSecret::from_text(SECRET).unwrap(), tag(1), clock);
        let client = PeerClient::new(auth);
        for _ in 0..2 {
            assert_eq!(post(&client, &target, "/echo", b"").await.unwrap(), "[1,0]");
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn invalid_data_is_refused_and_the_port_stays_open() {
    let (server, target) = serve();
    for junk in
        ["\0\0\0\0\r\n\r\n", "GET / HTTP/9.9\r\n\r\n", "POST /echo HTTP/1.1\r\ncontent-length: x\r\n\r\n"]
    {
        let response = raw(&target, junk).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    }
    let huge = format!("POST /echo HTTP/1.1\r\nx: {}\r\n\r\n", "y".repeat(64 * 1024));
    let response = raw(&target, &huge).await;
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 431"), "{response}");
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
