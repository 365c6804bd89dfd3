//! Messages of a shared upstream that do not say for whom, and calls that were given up: by symptom.

use std::time::Duration;

use erlmcp::upstream::Upstreams;
use rustix::process::Signal;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::fake_http::serve;
use crate::support::{Client, HOUR_MS, SOON, at_url, eventually, fake, lines_with, quick, signal, start_one};

/// A client that says `name` to whatever it is asked.
fn responding(name: &'static str) -> Client {
    Client::legacy()
        .responding(move |_| Some(json!({"result": {"action": "accept", "content": {"who": name}}})))
}

async fn runs(upstreams: &Upstreams, calls: usize) {
    eventually(&format!("{calls} calls run"), || upstreams.health()[0].in_flight == calls).await;
}

#[tokio::test]
async fn a_server_request_of_a_cancelled_call_is_not_sent_to_the_only_other_client() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let (alice, bob) = (responding("alice"), responding("bob"));
    let (alices, bobs) = (CancellationToken::new(), CancellationToken::new());
    let params = r#"{"name":"ask_late","arguments":{"key":"alice"}}"#;
    let asking = alice.send_until(&provider, "tools/call", params, alices.clone());
    let cancelling = async {
        runs(&upstreams, 1).await;
        // A completed call shows that the child has read what was sent before.
        bob.call(&provider, "echo", "{}").await.result();
        alices.cancel();
    };
    assert!(tokio::join!(asking, cancelling).0.outcome.is_err());
    // Now bob runs alone, as far as anybody waits; his second call makes the child ask for alice's.
    let hanging = bob.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, bobs.clone());
    let releasing = async {
        runs(&upstreams, 2).await;
        let reply = bob.call(&provider, "release", r#"{"key":"alice"}"#).await;
        bobs.cancel();
        reply
    };
    let (hung, released) = tokio::join!(hanging, releasing);
    assert!(hung.frames.is_empty() && released.frames.is_empty(), "{hung:?} {released:?}");
    let reply = bob.call(&provider, "asked", r#"{"key":"alice"}"#).await.result();
    let reason = reply["refused"]["message"].to_string();
    assert!(reason.contains("1 of them cancelled"), "{reply}");
    assert!(upstreams.health()[0].counts.unowned >= 1);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_log_line_of_one_client_reaches_no_other() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let (alice, bob) = (Client::legacy(), Client::legacy());
    bob.call(&provider, "echo", "{}").await.result();
    let stop = CancellationToken::new();
    let hanging = bob.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let logging = async {
        runs(&upstreams, 1).await;
        let reply = alice.call(&provider, "log", "{}").await;
        stop.cancel();
        reply
    };
    let (hung, logged) = tokio::join!(hanging, logging);
    assert!(hung.frames.is_empty() && logged.frames.is_empty(), "{hung:?} {logged:?}");
    assert!(bob.session().pushed.lock().unwrap().is_empty());
    assert_eq!(upstreams.health()[0].counts.unowned, 3);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_log_line_of_a_task_does_not_reach_the_only_waiting_client() {
    let (upstreams, provider) = start_one(fake("up", &["--tasks"]));
    let (alice, bob) = (Client::legacy(), Client::legacy());
    alice.call(&provider, "work", r#"{"id":"t"}"#).await.result();
    // Nobody waits for alice's task just now, but the child is at it.
    assert!(bob.call(&provider, "log", "{}").await.frames.is_empty());
    assert_eq!(alice.call(&provider, "log", "{}").await.frames.len(), 3);
    alice.send(&provider, "tasks/cancel", r#"{"taskId":"t"}"#).await.result();
    assert_eq!(bob.call(&provider, "log", "{}").await.frames.len(), 3);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_server_request_of_a_task_over_http_is_not_sent_to_the_only_waiting_client() {
    let server = serve("legacy anonymous tasks").await;
    let web = at_url("web", &server.url);
    let (upstreams, provider) = start_one(quick(web));
    let (alice, bob) = (responding("alice"), responding("bob"));
    eventually("one stream is open for all", || server.fake.get_count() == 1).await;
    alice.call(&provider, "work", r#"{"id":"t"}"#).await.result();
    let asked = bob.call(&provider, "ask_on_get", "{}").await;
    assert!(asked.frames.is_empty() && asked.result()["answered"]["error"].is_object(), "{asked:?}");
    alice.send(&provider, "tasks/cancel", r#"{"taskId":"t"}"#).await.result();
    let asked = bob.call(&provider, "ask_on_get", "{}").await;
    assert_eq!(asked.result()["answered"]["result"]["content"]["who"], "bob");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_log_line_without_a_running_request_is_dropped() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let (alice, bob) = (Client::legacy(), Client::legacy());
    bob.call(&provider, "echo", "{}").await.result();
    alice.call(&provider, "log_after", "{}").await.result();
    eventually("the line is counted", || upstreams.health()[0].counts.unowned == 1).await;
    for client in [alice, bob] {
        assert!(client.session().pushed.lock().unwrap().is_empty());
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn a_client_that_runs_two_calls_is_asked_on_the_newest_ones_stream() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let alice = responding("alice");
    // What comes while the child starts has no order.
    alice.call(&provider, "echo", "{}").await.result();
    let stop = CancellationToken::new();
    let hanging = alice.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let asking = async {
        runs(&upstreams, 1).await;
        let reply = alice.call(&provider, "ask", "{}").await;
        stop.cancel();
        reply
    };
    let (hung, asked) = tokio::join!(hanging, asking);
    assert_eq!(asked.result()["answered"]["content"]["who"], "alice");
    assert_eq!((hung.frames.len(), asked.methods()), (0, vec!["elicitation/create"]));
    upstreams.stop().await;
}

#[tokio::test]
async fn the_completion_of_a_page_is_sent_to_the_session_that_opened_it() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let with_pages = || Client::legacy_with(r#"{"elicitation":{"url":{}}}"#);
    let alice = with_pages().responding(|_| Some(json!({"result": {"action": "accept"}})));
    let bob = with_pages();
    alice.call(&provider, "ask_url", "{}").await.result();
    bob.call(&provider, "page_done", r#"{"id":"e"}"#).await.result();
    let has_heard = || !alice.session().pushed.lock().unwrap().is_empty();
    eventually("alice hears of it", has_heard).await;
    assert_eq!(alice.session().pushed.lock().unwrap()[0]["params"]["elicitationId"], "e");
    assert!(bob.session().pushed.lock().unwrap().is_empty());
    upstreams.stop().await;
}

#[tokio::test]
async fn cancelled_calls_keep_their_permits_until_the_child_responds_or_for_a_while() {
    let mut options = fake("up", &[]);
    options.gateway.queue_requests_max = 2;
    options.gateway.client_percent_max = 100;
    options.abandoned_permit_ms = HOUR_MS;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let stop = CancellationToken::new();
    let params = r#"{"name":"ask_late","arguments":{"key":"x"}}"#;
    let hanging = client.send_until(&provider, "tools/call", params, stop.clone());
    let cancelling = async {
        runs(&upstreams, 1).await;
        client.call(&provider, "echo", "{}").await.result();
        stop.cancel();
    };
    tokio::join!(hanging, cancelling);
    assert_eq!(upstreams.health()[0].in_flight, 1, "the child may still be at it");
    client.call(&provider, "finish", r#"{"key":"x"}"#).await.result();
    runs(&upstreams, 0).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn the_permit_of_an_unanswered_call_is_freed_after_a_while() {
    clock::steady();
    let server = serve("legacy modern").await;
    let web = quick(at_url("web", &server.url));
    for (mut options, client) in
        [(fake("up", &[]), Client::legacy()), (web.clone(), Client::legacy()), (web, Client::modern())]
    {
        options.gateway.queue_requests_max = 1;
        options.abandoned_permit_ms = 300;
        let (upstreams, provider) = start_one(options);
        client.call(&provider, "echo", "{}").await.result();
        let stop = CancellationToken::new();
        let hanging = client.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
        let cancelling = async {
            runs(&upstreams, 1).await;
            // What was never sent is not at the upstream; no event tells when it was.
            tokio::time::sleep(Duration::from_millis(50)).await;
            stop.cancel();
        };
        tokio::join!(hanging, cancelling);
        let refused = client.call(&provider, "echo", "{}").await;
        assert!(refused.error().message.contains("1 requests are already in flight"), "{refused:?}");
        runs(&upstreams, 0).await;
        client.call(&provider, "echo", "{}").await.result();
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_busy_child_learns_of_every_call_when_many_are_cancelled_at_once() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let (client, stop) = (Client::legacy(), CancellationToken::new());
    let calls =
        (0..200).map(|_| client.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone()));
    let cancelling = async {
        lines_with(&provider, &client, "hang", 200).await;
        signal(upstreams.health()[0].pids[0].into(), Signal::STOP);
        // This fills the pipe, so nothing more is written until the child reads again.
        let long = json!({"name": "hang", "arguments": {"text": "x".repeat(200_000)}}).to_string();
        tokio::join!(client.send_until(&provider, "tools/call", &long, stop.clone()), async {
            runs(&upstreams, 201).await;
            stop.cancel();
        });
    };
    tokio::join!(futures_util::future::join_all(calls), cancelling);
    signal(upstreams.health()[0].pids[0].into(), Signal::CONT);
    assert_eq!(upstreams.health()[0].counts.dropped, 0);
    lines_with(&provider, &client, "notifications/cancelled", 201).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn cancelled_calls_that_are_never_answered_cost_other_clients_nothing() {
    let server = serve("legacy anonymous").await;
    for (mut options, ask) in [(fake("up", &[]), "ask"), (quick(at_url("web", &server.url)), "ask_on_get")] {
        options.abandoned_permit_ms = 50;
        let (upstreams, provider) = start_one(options);
        let (alice, bob, carol) = (Client::legacy(), responding("bob"), Client::legacy());
        bob.call(&provider, "echo", "{}").await.result();
        let pids = upstreams.health()[0].pids.clone();
        let stop = CancellationToken::new();
        let hang = r#"{"name":"hang"}"#;
        let calls = (0..300).map(|at| {
            let client = if at % 2 == 0 { &alice } else { &carol };
            client.send_until(&provider, "tools/call", hang, stop.clone())
        });
        let cancelling = async {
            runs(&upstreams, 300).await;
            stop.cancel();
        };
        tokio::join!(futures_util::future::join_all(calls), cancelling);
        let is_asked = async { while bob.call(&provider, ask, "{}").await.frames.is_empty() {} };
        tokio::time::timeout(SOON, is_asked).await.expect("bob is never asked again");
        let health = upstreams.health().remove(0);
        assert_eq!((health.pids, health.in_flight), (pids, 0));
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn an_http_upstream_without_session_ids_can_ask_only_an_unambiguous_client() {
    let server = serve("legacy anonymous").await;
    let web = at_url("web", &server.url);
    let (upstreams, provider) = start_one(quick(web));
    let (alice, bob) = (responding("alice"), responding("bob"));
    eventually("one stream is open for all", || server.fake.get_count() == 1).await;
    let reply = alice.call(&provider, "ask_on_get", "{}").await;
    assert_eq!(reply.result()["answered"]["result"]["content"]["who"], "alice");
    let stop = CancellationToken::new();
    let hanging = bob.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let asking = async {
        runs(&upstreams, 1).await;
        eventually("bob's call is there", || server.fake.of_method("tools/call").len() == 2).await;
        let while_bob_runs = alice.call(&provider, "ask_on_get", "{}").await;
        stop.cancel();
        while_bob_runs
    };
    let (hung, asked) = tokio::join!(hanging, asking);
    assert!(hung.frames.is_empty() && asked.frames.is_empty(), "{hung:?} {asked:?}");
    assert!(asked.result()["answered"]["error"]["message"].as_str().unwrap().contains("names no client"));
    // Bob's call was given up; nobody knows whether the upstream is still at it.
    let after = alice.call(&provider, "ask_on_get", "{}").await;
    assert!(after.frames.is_empty() && after.result()["answered"]["error"].is_object(), "{after:?}");
    assert_eq!(server.fake.get_count(), 1);
    upstreams.stop().await;
}
