//! Connections to a server are used again, but a call never reads bytes that were meant for an earlier one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::dialer::{dialer, tls};
use super::pool::{ConnectionPool, PooledBody};
use crate::upstream::failure::Failure;

const RESPONSE: &str = "HTTP/1.1 200 OK\r\nkeep-alive: timeout=5\r\ncontent-length: 2\r\n\r\nok";

/// A pool and its server, which the test plays by hand.
struct PoolBench(Arc<ConnectionPool>, TcpListener);

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.unwrap()
}

/// Waits for the first byte of a request, and sends `response`.
async fn respond(connection: &mut TcpStream, response: &str) {
    in_time(connection.read_u8()).await.unwrap();
    connection.write_all(response.as_bytes()).await.unwrap();
}

impl PoolBench {
    async fn new(idle_max: usize) -> PoolBench {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        PoolBench(ConnectionPool::new(dialer(tls("", None).unwrap(), None), server, idle_max), listener)
    }

    /// Sends a request of so many bytes.
    fn send(&self, bytes: usize) -> JoinHandle<Result<PooledBody, Failure>> {
        let pool = self.0.clone();
        tokio::spawn(
            async move { Ok(in_time(pool.send(vec![0; bytes].into(), Bytes::new(), false)).await?.1) },
        )
    }

    /// A call that must open a new connection, and gets `response` there.
    async fn on_new_connection(&self, bytes: usize, response: &str) -> (TcpStream, PooledBody) {
        let call = self.send(bytes);
        let (mut connection, _) = in_time(self.1.accept()).await.unwrap();
        respond(&mut connection, response).await;
        (connection, call.await.unwrap().unwrap())
    }
}

#[tokio::test]
async fn an_idle_connection_is_used_again_until_its_time_is_over_and_one_too_many_is_closed() {
    let bench = PoolBench::new(1).await;
    let (mut kept, first) = bench.on_new_connection(1, RESPONSE).await;
    let (mut surplus, second) = bench.on_new_connection(1, RESPONSE).await;
    drop((first, second));
    assert!(in_time(surplus.read_u8()).await.is_err());
    for _ in 0..3 {
        let call = bench.send(1);
        respond(&mut kept, RESPONSE).await;
        assert_eq!(call.await.unwrap().unwrap().collect().await.unwrap().to_bytes(), "ok");
    }
    assert!(in_time(kept.read_u8()).await.is_err());
}

#[tokio::test]
async fn a_connection_is_not_used_again_unless_request_and_response_ended_exactly() {
    for (bytes, response) in [
        (1, RESPONSE.repeat(2)),
        (1, RESPONSE.replace("ok", "o")),
        (1, RESPONSE.replace("OK", "OK\r\nconnection: close")),
        (1, RESPONSE.replace("timeout=5", "max=9, Timeout=1")),
        // The server responds before it has read the request.
        (64 << 20, RESPONSE.to_owned()),
    ] {
        let bench = PoolBench::new(9).await;
        let (_open, _) = bench.on_new_connection(bytes, &response).await;
        bench.on_new_connection(1, RESPONSE).await;
    }
}

#[tokio::test]
async fn a_connection_that_the_server_closed_or_wrote_to_while_it_was_idle_is_not_used() {
    let bench = PoolBench::new(9).await;
    for sends in [true, false, false] {
        let (mut connection, _) = bench.on_new_connection(1, RESPONSE).await;
        if sends { connection.write_all(RESPONSE.as_bytes()).await } else { connection.shutdown().await }
            .unwrap();
        // The runtime looks at its sockets while it waits.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_or_has_endless_headers_is_a_failure() {
    let bench = PoolBench::new(9).await;
    let (_, body) = bench.on_new_connection(1, &RESPONSE.replace("ok", "o")).await;
    assert!(in_time(body.collect()).await.is_err());
    let call = bench.send(1);
    let (mut connection, _) = in_time(bench.1.accept()).await.unwrap();
    respond(&mut connection, &format!("HTTP/1.1 200 OK\r\na: {}", "a".repeat(66_000))).await;
    assert!(matches!(call.await.unwrap(), Err(Failure::Unreachable { was_sent: true, .. })));
}
