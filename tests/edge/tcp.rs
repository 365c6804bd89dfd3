//! Plain TCP: one message per line, whatever a client or a web page sends.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fake::{in_time, request};
use crate::modern;
use crate::server::{Server, initialize};

/// All lines that the node sends until it closes, if the client sends `bytes` and then closes its side.
async fn replies(server: &Server, bytes: &[u8]) -> Vec<Value> {
    let mut stream = TcpStream::connect(server.tcp).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    read(stream).await
}

async fn read(mut stream: TcpStream) -> Vec<Value> {
    let mut text = String::new();
    in_time("the end", stream.read_to_string(&mut text)).await.unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn code(reply: &Value) -> i64 {
    reply["error"]["code"].as_i64().unwrap_or_else(|| panic!("{reply}"))
}

#[tokio::test]
async fn a_client_that_closes_its_side_gets_every_response() {
    let server = Server::start().await;
    for end in ["\n", "\r\n", ""] {
        let ping = format!("{}{end}", request(1, "ping", &json!({})));
        assert_eq!(
            replies(&server, ping.as_bytes()).await,
            [json!({ "jsonrpc": "2.0", "id": 1, "result": {} })]
        );
    }
    let lines =
        [initialize("2025-11-25"), request(1, "tools/list", &json!({})), request(2, "ping", &json!({}))];
    let all = replies(&server, lines.join("\n\n").as_bytes()).await;
    assert_eq!(all.len(), 3, "{all:?}");
    assert!(server.edge.pipeline().sessions().is_empty());
}

#[tokio::test]
async fn the_body_of_a_web_page_never_reaches_a_tool() {
    let server = Server::start().await;
    let body = modern::body("tools/call", json!({ "name": "echo", "arguments": {} }));
    let page = format!(
        "POST / HTTP/1.1\r\nHost: 127.0.0.1:9101\r\nContent-Type: text/plain;charset=UTF-8\r\nOrigin: \
         https://evil.example.com\r\nContent-Length: {}\r\n\r\n{body}\n",
        body.len()
    );
    for bytes in [page.as_str(), "[1]\n", "\n\n 7\n", "{\"a\":}\n"] {
        let said = replies(&server, format!("{bytes}{body}\n").as_bytes()).await;
        assert_eq!(said.iter().map(code).collect::<Vec<_>>(), [-32_700], "{bytes}");
    }
    // Also if it begins with an empty line, and the connection is idle behind that.
    let mut stream = TcpStream::connect(server.tcp).await.unwrap();
    stream.write_all(b"\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    stream.write_all(page.as_bytes()).await.unwrap();
    assert_eq!(read(stream).await.iter().map(code).collect::<Vec<_>>(), [-32_700]);
    assert_eq!(server.fake.served(), 0);
}

#[tokio::test]
async fn a_later_line_that_is_no_json_is_an_error_and_the_connection_stays() {
    let server = Server::start().await;
    let ping = request(1, "ping", &json!({}));
    let all = replies(&server, format!("{ping}\nhello\n{{\"a\":\n{ping}\n").as_bytes()).await;
    assert_eq!((code(&all[1]), code(&all[2]), &all[3]["id"]), (-32_700, -32_700, &json!(1)));
}

#[tokio::test]
async fn a_line_beyond_the_limit_is_refused_while_it_arrives() {
    let server = Server::with(|config| config.http.body_bytes_max = 2_000).await;
    let mut stream = TcpStream::connect(server.tcp).await.unwrap();
    stream.write_all(format!("{{{}", "x".repeat(2_000)).as_bytes()).await.unwrap();
    let all = read(stream).await;
    assert!(all.len() == 1 && all[0]["error"]["message"].as_str().unwrap().contains("2000 bytes"), "{all:?}");
}

#[tokio::test]
async fn a_second_session_on_a_connection_is_an_error() {
    let server = Server::start().await;
    let twice = format!("{0}\n{0}\n", initialize("2025-11-25"));
    let all = replies(&server, twice.as_bytes()).await;
    assert!(all[0]["result"].is_object() && code(&all[1]) == -32_600, "{all:?}");
}

#[tokio::test]
async fn a_line_that_drips_in_ends_the_connection() {
    let server = Server::with(|config| {
        config.http.header_timeout_ms = 200;
        config.http.first_message_timeout_ms = 200;
    })
    .await;
    let mut stream = TcpStream::connect(server.tcp).await.unwrap();
    let dripping = async {
        while stream.write_all(b"{").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await
        }
    };
    in_time("the end", dripping).await;
}

#[tokio::test]
async fn an_empty_line_starts_no_time_limit_and_an_unfinished_one_does_also_in_a_session() {
    let server = Server::with(|config| config.http.header_timeout_ms = 50).await;
    for first in [request(1, "ping", &json!({})), initialize("2025-11-25")] {
        let mut stream = TcpStream::connect(server.tcp).await.unwrap();
        for part in [&first, "\n\n", "\r\n", &request(2, "ping", &json!({})), "\n{"] {
            let part = if part.ends_with('}') { format!("{part}\n") } else { part.to_owned() };
            stream.write_all(part.as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let all = read(stream).await;
        assert!(all[1]["id"] == 2 && all[2].to_string().contains("http.header_timeout_ms"), "{all:?}");
    }
}
