//! If sessions or their memory run out, only the address that uses most of them loses any.

use std::net::IpAddr;

use erlmcp::session::SessionIds;
use erlmcp::telemetry::metrics::Metric;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::json;

use crate::fake::{call, request, until};
use crate::server::{Server, initialize};
use crate::wire::Wire;

const HOSTILE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2));
const VERSION: &str = "2025-11-25";

/// Opens a session from the hostile address.
async fn hostile_session(server: &Server, body: &str) -> String {
    let reply = Wire::connect_from(HOSTILE, server.address).await.post(&[], body).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.header("mcp-session-id").unwrap().to_owned()
}

async fn ping(server: &Server, session: &str) -> u16 {
    server.wire().await.legacy(session, &request(1, "ping", &json!({}))).await.status
}

#[tokio::test]
async fn altered_shortened_and_foreign_ids_all_get_the_same_404() {
    let server = Server::start().await;
    let (id, mut wire) = (server.session().await, server.wire().await);
    let params = server.edge.pipeline().sessions().get(&id).unwrap().params().clone();
    let of_other = erlmcp::session::SessionParams { principal: "key:other".into(), ..params.clone() };
    let (own, foreign) = (SessionIds::new(b"secret", 7), SessionIds::new(b"foreign", 7));
    let mut ids: Vec<_> =
        [own.mint(&of_other), own.mint_for_connection(&params.principal), foreign.mint(&params)]
            .map(|it| it.to_string())
            .into();
    let (edits, mut runner) =
        ((0..=id.len(), prop_oneof![0..3_usize, 0..id.len()], "[!-~é]{0,2}"), TestRunner::default());
    for _ in 0..300 {
        let (at, removed, put) = edits.new_tree(&mut runner).unwrap().current();
        ids.push([&id[..at], &put, id.get(at + removed..).unwrap_or_default()].concat());
    }
    let ping = request(1, "ping", &json!({}));
    let unknown = wire.legacy("7.unknown", &ping).await;
    for bad in ids.iter().filter(|bad| **bad != id) {
        let reply = wire.legacy(bad, &ping).await;
        assert_eq!((reply.status, &reply.body), (404, &unknown.body), "{bad}");
    }
    assert_eq!(wire.legacy(&own.mint(&params), &ping).await.status, 200, "an id of the cluster is enough");
}

#[tokio::test]
async fn an_address_that_takes_all_sessions_loses_its_own_and_blocks_no_other() {
    let server = Server::with(|config| config.session.per_node_max = 4).await;
    let honest = server.session().await;
    let with_stream = hostile_session(&server, &initialize(VERSION)).await;
    let mut stream = server.wire().await;
    stream.send_other("GET", &[("accept", "text/event-stream"), ("mcp-session-id", &with_stream)]).await;
    assert_eq!(stream.head().await.status, 200);
    let idle = hostile_session(&server, &initialize(VERSION)).await;
    hostile_session(&server, &initialize(VERSION)).await;
    let newcomer = server.session().await;
    for session in [&honest, &newcomer, &with_stream] {
        assert_eq!(ping(&server, session).await, 200, "{session}");
    }
    assert_eq!(
        (server.fake.ended.lock().unwrap().clone(), server.total(Metric::SessionsRebuilt)),
        (vec![idle], 0)
    );
    assert_eq!((server.total(Metric::SessionsOpen), server.total(Metric::SessionsEvicted)), (4, 1));
}

#[tokio::test]
async fn a_thousand_large_descriptions_keep_no_more_than_the_budget() {
    const BUDGET: usize = 262_144;
    let server = Server::with(|config| config.session.bytes_max = BUDGET).await;
    let honest = server.session().await;
    let large = json!({
        "protocolVersion": VERSION,
        "capabilities": { "experimental": { "x": "x".repeat(16_000) } },
        "clientInfo": { "name": "n".repeat(4_000), "version": "1" },
    });
    let large = request(1, "initialize", &large);
    let mut wire = Wire::connect_from(HOSTILE, server.address).await;
    for _ in 0..1_000 {
        assert_eq!(wire.post(&[], &large).await.status, 200);
        let kept = server.edge.pipeline().sessions().kept_bytes();
        assert!(kept <= BUDGET, "{kept} bytes are kept");
    }
    assert_eq!(ping(&server, &honest).await, 200);
    assert!(server.edge.pipeline().sessions().len() < 20);
}

#[tokio::test]
async fn a_client_with_a_stream_in_each_session_gets_no_subscriptions_beyond_half_of_the_budget() {
    let server = Server::with(|config| config.session.bytes_max = 65_536).await;
    let session = server.session().await;
    let mut stream = server.wire().await;
    stream.send_other("GET", &[("accept", "text/event-stream"), ("mcp-session-id", &session)]).await;
    assert_eq!(stream.head().await.status, 200);
    let mut wire = server.wire().await;
    let mut refused = None;
    for number in 0..20 {
        let uri = format!("test://{number}/{}", "x".repeat(8_000));
        let reply =
            wire.legacy(&session, &request(number, "resources/subscribe", &json!({ "uri": uri }))).await;
        if reply.json().get("error").is_some() {
            refused = Some((number, reply));
            break;
        }
    }
    let (number, reply) = refused.expect("no end to subscriptions");
    assert_eq!((number, reply.error().1), (2, 42_910), "{reply:?}");
    assert!(reply.body.contains("session.bytes_max"), "{reply:?}");
    assert_eq!(server.recorder.metrics().by_label(Metric::MessagesRefused)["subscriptions_full"], 1);
    server.session().await;
}

#[tokio::test]
async fn delivered_results_are_evicted_before_any_session_ends() {
    let server = Server::with(|config| config.session.bytes_max = 262_144).await;
    let mut sessions = Vec::new();
    for _ in 0..20 {
        let (session, mut wire) = (server.session().await, server.wire().await);
        let headers = [("mcp-session-id", session.as_str())];
        wire.send_post(&headers, &call(1, "flood", &json!({ "size": 20_000 }))).await;
        wire.stream().await;
        server.fake.gate.add_permits(1);
        while wire.event().await.is_some() {}
        sessions.push(session);
    }
    let kept = || server.edge.pipeline().sessions().kept_bytes();
    until("there is room again", || kept() <= 262_144 / 16 * 15).await;
    for session in sessions {
        assert_eq!(ping(&server, &session).await, 200);
    }
    assert_eq!(server.total(Metric::SessionsEvicted), 0);
}
