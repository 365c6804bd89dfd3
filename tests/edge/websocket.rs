//! WebSocket clients that break the rules, written byte for byte: each gets the code that says why.

use erlmcp::telemetry::metrics::Metric;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::fake::{call, in_time, request, until};
use crate::server::{Server, initialize};
use crate::wire::Wire;

const TEXT: u8 = 1;
const BINARY: u8 = 2;
const PING: u8 = 9;
const LAST: u8 = 0x80;
/// The request that turns a connection into a WebSocket.
const UPGRADE: &str = "GET /mcp/ws HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
                       Upgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: x, mcp\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

struct Socket(TcpStream);

impl Socket {
    async fn open(server: &Server) -> Socket {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(UPGRADE.as_bytes()).await.unwrap();
        let mut reply = Vec::new();
        while !reply.ends_with(b"\r\n\r\n") {
            reply.push(in_time("a head", stream.read_u8()).await.unwrap());
        }
        let reply = String::from_utf8(reply).unwrap().to_lowercase();
        assert!(reply.starts_with("http/1.1 101"), "{reply}");
        assert!(reply.contains("s3pplmbitxaq9kygzzhzrbk+xoo=") && reply.contains("protocol: mcp"), "{reply}");
        Socket(stream)
    }

    async fn send(&mut self, head: u8, payload: &[u8]) {
        let length = u16::try_from(payload.len()).unwrap();
        let size = match length {
            0..126 => vec![0x80 | u8::try_from(length).unwrap()],
            _ => [&[0x80 | 126], length.to_be_bytes().as_slice()].concat(),
        };
        // A mask of zeros changes nothing.
        self.0.write_all(&[&[head], size.as_slice(), &[0; 4], payload].concat()).await.unwrap();
    }

    /// The next frame: its first byte and its payload.
    async fn next(&mut self) -> (u8, Vec<u8>) {
        let frame = async {
            let (head, size) = (self.0.read_u8().await.unwrap(), self.0.read_u8().await.unwrap());
            let size = if size == 126 { self.0.read_u16().await.unwrap() } else { size.into() };
            let mut payload = vec![0; size.into()];
            self.0.read_exact(&mut payload).await.unwrap();
            (head, payload)
        };
        in_time("a frame", frame).await
    }

    /// The code with which the node closes.
    async fn closed(&mut self) -> u16 {
        let (head, payload) = self.next().await;
        assert_eq!(head, LAST | 8, "{payload:?}");
        u16::from_be_bytes([payload[0], payload[1]])
    }
}

#[tokio::test]
async fn a_client_that_breaks_a_rule_gets_an_error_that_names_it() {
    let server = Server::with(|config| config.http.body_bytes_max = 2_000).await;
    for (head, payload, code) in [
        (LAST | BINARY, b"{}".as_slice(), 1003),
        (LAST | TEXT, &[0xff, 0xfe], 1007),
        (LAST | TEXT, &[b'x'; 2_001], 1009),
        (LAST | 0x70 | TEXT, b"{}", 1002),
        (LAST | 0x0b, b"", 1002),
    ] {
        let mut socket = Socket::open(&server).await;
        socket.send(head, payload).await;
        assert_eq!(socket.closed().await, code, "{head:x}");
    }
    let mut socket = Socket::open(&server).await;
    socket.0.write_all(&[LAST | TEXT, 2, b'{', b'}']).await.unwrap();
    assert_eq!(socket.closed().await, 1002, "without a mask");
}

#[tokio::test]
async fn a_client_that_closes_gets_its_code_back() {
    let server = Server::start().await;
    let mut socket = Socket::open(&server).await;
    socket.send(LAST | 8, &1000_u16.to_be_bytes()).await;
    assert_eq!(socket.closed().await, 1000);
    assert_eq!(in_time("the end", socket.0.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn clients_that_vanish_while_they_change_to_a_websocket_keep_no_place() {
    let server = Server::start().await;
    for _ in 0..200 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_zero_linger().unwrap();
        let mut stream = socket.connect(server.address).await.unwrap();
        stream.write_all(UPGRADE.as_bytes()).await.unwrap();
    }
    until("no connection is left", || server.total(Metric::ConnectionsOpen) == 0).await;
}

#[tokio::test]
async fn parts_and_pings_between_them_are_put_together() {
    let server = Server::start().await;
    let mut socket = Socket::open(&server).await;
    let message = request(1, "ping", &json!({}));
    for (at, byte) in message.bytes().enumerate() {
        let is_last = at + 1 == message.len();
        socket.send(u8::from(at == 0) | if is_last { LAST } else { 0 }, &[byte]).await;
        if at == 5 {
            socket.send(LAST | PING, b"?").await;
            assert_eq!(socket.next().await, (LAST | 10, b"?".to_vec()));
        }
    }
    let (head, reply) = socket.next().await;
    assert_eq!(
        (head, reply.as_slice()),
        (LAST | TEXT, br#"{"jsonrpc":"2.0","id":1,"result":{}}"#.as_slice())
    );
}

#[tokio::test]
async fn a_node_that_stops_answers_running_calls_first_and_says_that_it_comes_back() {
    let server = Server::start().await;
    let mut socket = Socket::open(&server).await;
    socket.send(LAST | TEXT, initialize("2025-11-25").as_bytes()).await;
    socket.next().await;
    socket.send(LAST | TEXT, call(7, "wait", &json!({})).as_bytes()).await;
    server.fake.until_running(1).await;
    server.stop.cancel();
    server.fake.gate.add_permits(1);
    assert!(socket.next().await.1.starts_with(br#"{"jsonrpc":"2.0","id":7"#));
    assert_eq!(socket.closed().await, 1012);
}

#[tokio::test]
async fn a_websocket_takes_a_slot_and_foreign_pages_get_none() {
    let server = Server::with(|config| config.http.connections_max = 1).await;
    let socket = Socket::open(&server).await;
    let refused = server.wire().await.post(&[], &initialize("2025-11-25")).await;
    assert_eq!(refused.error(), (503, 50_301));
    drop(socket);
    let get = async |path: &str, headers: &str| {
        let mut wire = Wire::connect(server.address).await;
        wire.send(&format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n"))
            .await;
        wire.reply().await.status
    };
    while get("/livez", "").await != 200 {}
    until("its slot is free", || server.total(Metric::ConnectionsOpen) == 0).await;
    assert_eq!(get("/mcp/ws", "").await, 426);
    assert_eq!(get("/mcp/ws", "origin: https://evil.example.com\r\n").await, 403);
}

#[tokio::test]
async fn small_fragments_count_together_and_control_frames_do_not_extend_their_time() {
    const PONG: u8 = 10;
    let server = Server::with(|config| config.http.header_timeout_ms = 300).await;
    let requests = &server.edge.pipeline().memory().requests;
    let mut socket = Socket::open(&server).await;
    socket.send(LAST | TEXT, initialize("2025-11-25").as_bytes()).await;
    socket.next().await;
    for at in 0..20 {
        socket.send(u8::from(at == 0), &[b' '; 1_000]).await;
        socket.send(LAST | PONG, b"").await;
    }
    until("the fragments are charged", || requests.used() >= 20_000).await;
    let pongs = async {
        while requests.used() > 0 {
            socket.send(LAST | PONG, b"").await;
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    in_time("the end", pongs).await;
    assert_eq!(socket.closed().await, 1008);
}
