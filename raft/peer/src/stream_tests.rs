//! Forwarded requests between a pool and a peer port.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use erlmcp_ledger::Incarnation;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, channel};
use tokio_util::sync::CancellationToken;

use crate::{
    ClusterSecret, Frame, FrameWriter, NodeTag, PeerAuth, PeerClient, PeerClock, PeerError, PeerRoutes,
    PeerServer, ResponseFrames, StreamPool, StreamService, Target,
};

const BYTES_MAX: usize = 3_000_000;
const PATIENT: Duration = Duration::from_secs(600);

fn tag(id: u64) -> NodeTag {
    NodeTag { id, incarnation: Incarnation::new(u128::from(id)) }
}

fn auth(id: u64) -> PeerAuth {
    let secret = ClusterSecret::from_text("a secret that a secret store has made").unwrap();
    PeerAuth::new(secret, tag(id), PeerClock::start())
}

fn pool(ping_time: Duration) -> StreamPool {
    StreamPool::new(&PeerClient::new(auth(1)), 1, ping_time)
}

fn frame(body: impl Into<Bytes>) -> Frame {
    Frame { head: "head".into(), body: body.into() }
}

/// Node 2, which sends each request back and hands the rest of the response to the test.
fn home() -> (PeerServer, Target, Receiver<FrameWriter>) {
    let (handed, writers) = channel(10_000);
    let service = StreamService {
        runtime: Handle::current(),
        ping_time: PATIENT,
        bytes_max: BYTES_MAX,
        serve: Arc::new(move |request, mut writer| {
            let handed = handed.clone();
            Box::pin(async move {
                writer.send(request, false).await.unwrap();
                handed.try_send(writer).unwrap();
            })
        }),
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = PeerServer::start(listener, auth(2), PeerRoutes::default().streams(service)).unwrap();
    let target = Target { address: server.address().to_string(), node: Some(tag(2)) };
    (server, target, writers)
}

async fn next(frames: &mut ResponseFrames) -> Option<Frame> {
    let (head, length) = frames.head().await.ok()?;
    Some(Frame { head, body: frames.body(length).await.ok()? })
}

#[tokio::test]
async fn frames_of_every_size_arrive_unchanged_and_one_above_the_limit_is_not_served() {
    let ((_server, target, _writers), pool) = (home(), pool(PATIENT));
    // More than 100 of each, because so many empty DATA frames would close the connection.
    let small = [0, 1, 16 * 1024, 16 * 1024 + 1].into_iter().cycle().take(4 * 101);
    for size in small.chain([BYTES_MAX - "head".len()]) {
        let request = frame((0..=250).cycle().take(size).collect::<Vec<u8>>());
        let mut frames = pool.open(2, &target, request.clone()).await.unwrap();
        assert!(next(&mut frames).await == Some(request), "{size} bytes");
    }
    let refused = pool.open(2, &target, frame(vec![0; BYTES_MAX])).await.err();
    assert!(matches!(refused, Some(PeerError::Unreachable { .. })), "{refused:?}");
}

#[tokio::test]
async fn a_request_for_another_node_is_not_served() {
    let (_server, target, mut writers) = home();
    let refused = pool(PATIENT).open(3, &Target { node: Some(tag(3)), ..target }, frame("")).await.err();
    assert!(matches!(refused, Some(PeerError::Unreachable { .. })), "{refused:?}");
    assert!(writers.try_recv().is_err());
}

#[tokio::test]
async fn one_connection_bears_thousands_of_streams_with_unread_events_that_end_together() {
    const STREAMS: usize = 4_000;
    let ((_server, target, mut writers), pool) = (home(), pool(PATIENT));
    let opened = join_all((0..STREAMS).map(|_| pool.open(2, &target, frame("first")))).await;
    let mut streams: Vec<_> = opened.into_iter().map(Result::unwrap).collect();
    let mut all = Vec::new();
    while all.len() < STREAMS {
        all.push(writers.recv().await.unwrap());
    }
    // They are on their way when their streams are reset.
    for writer in &mut all {
        writer.send(frame("second"), false).await.unwrap();
    }
    let mut kept = streams.swap_remove(0);
    drop(streams);
    // These are reset before the home has accepted them.
    for _ in 0..100 {
        assert!(futures_util::poll!(Box::pin(pool.open(2, &target, frame("")))).is_pending());
    }
    assert_eq!(next(&mut kept).await, Some(frame("first")));
    assert_eq!(next(&mut kept).await, Some(frame("second")));
    assert!(pool.open(2, &target, frame("")).await.is_ok());
    let mut written = 0;
    for writer in &mut all {
        written += usize::from(writer.send(frame("third"), true).await.is_ok());
    }
    assert_eq!((written, next(&mut kept).await), (1, Some(frame("third"))));
}

#[tokio::test]
async fn a_home_that_responds_to_no_ping_loses_its_streams_and_gets_a_new_connection_later() {
    let ((_server, target, _writers), pool) = (home(), pool(Duration::from_millis(500)));
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let between = Target { address: proxy.local_addr().unwrap().to_string(), node: target.node };
    let stall = CancellationToken::new();
    let stalls = [stall.clone(), CancellationToken::new()];
    tokio::spawn(async move {
        let mut open = Vec::new();
        for stall in stalls {
            let mut near = proxy.accept().await.unwrap().0;
            let mut far = TcpStream::connect(&target.address).await.unwrap();
            stall.run_until_cancelled(tokio::io::copy_bidirectional(&mut near, &mut far)).await;
            open.push((near, far));
        }
    });
    let mut frames = pool.open(2, &between, frame("first")).await.unwrap();
    assert_eq!(next(&mut frames).await, Some(frame("first")));
    stall.cancel();
    let waiting = tokio::time::timeout(Duration::from_secs(60), pool.open(2, &between, frame(""))).await;
    assert!(matches!(waiting.unwrap(), Err(PeerError::Lost { .. })));
    assert_eq!(next(&mut frames).await, None);
    let report = pool.report().remove(0);
    assert!(report.problem.unwrap().contains("peer.ping_timeout_ms"));
    assert_eq!((report.forwarded, report.failed, report.connections), (2, 2, 0));
    assert!(pool.open(2, &between, frame("")).await.is_ok());
    assert_eq!(pool.report()[0].problem, None);
}
