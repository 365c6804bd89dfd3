//! The part of one client's address at an upstream: of its requests, its sessions and its children.

use std::sync::Arc;

use erlmcp::config::Instances;
use erlmcp::mcp::Provider;
use tokio_util::sync::CancellationToken;

use crate::fake_http::serve;
use crate::support::{Client, at_url, eventually, fake, is_alive, quick, start_one};

const HOSTILE: &str = "127.0.0.2";

async fn child_of(client: &Client, provider: &Arc<dyn Provider>) -> u64 {
    client.call(provider, "pids", "{}").await.result()["pid"].as_u64().unwrap()
}

async fn assert_state_is_gone(client: &Client, provider: &Arc<dyn Provider>, cause: &str) {
    let reply = client.call(provider, "echo", "{}").await;
    let error = reply.error();
    assert!(
        error.message.contains("state of this session is gone") && error.message.contains(cause),
        "{error}"
    );
    assert!(error.data.as_ref().unwrap().get().contains(r#""mayHaveRun":false"#), "{error:?}");
}

#[tokio::test]
async fn a_session_whose_child_died_is_told_once_that_its_state_is_gone() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = Instances::Session;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let child = child_of(&client, &provider).await;
    client.call(&provider, "die", "{}").await.error();
    assert_state_is_gone(&client, &provider, "ended").await;
    assert_ne!(child_of(&client, &provider).await, child);
    upstreams.stop().await;
}

#[tokio::test]
async fn an_evicted_session_at_a_url_gets_an_error_only_if_the_upstream_keeps_state() {
    for instances in [Instances::Shared, Instances::Session] {
        let server = serve("legacy").await;
        let mut options = quick(at_url("web", &server.url));
        (options.upstream.instances, options.gateway.sessions_max) = (instances, 1);
        let (upstreams, provider) = start_one(options);
        let evicted = Client::legacy();
        evicted.call(&provider, "echo", "{}").await.result();
        Client::legacy().call(&provider, "echo", "{}").await.result();
        if instances == Instances::Session {
            assert_state_is_gone(&evicted, &provider, "gateway.sessions_max = 1").await;
        }
        evicted.call(&provider, "echo", "{}").await.result();
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_client_with_many_children_loses_its_own_and_no_others() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = Instances::Session;
    options.gateway.processes_max = 4;
    let (upstreams, provider) = start_one(options);
    let honest = Client::legacy();
    let honest_child = child_of(&honest, &provider).await;
    let hostile: Vec<Client> = (0..3).map(|_| Client::from_address(HOSTILE)).collect();
    let mut children = Vec::new();
    for client in &hostile {
        children.push(child_of(client, &provider).await);
    }
    eventually("the child used longest ago is gone", || !is_alive(children[0])).await;
    assert!(is_alive(children[1]) && is_alive(children[2]) && is_alive(honest_child));
    assert_eq!((upstreams.health()[0].sessions, upstreams.health()[0].counts.evicted), (3, 1));
    assert_state_is_gone(
        &hostile[0],
        &provider,
        "gateway.client_percent_max = 50 of gateway.processes_max = 4",
    )
    .await;
    assert_ne!(child_of(&hostile[0], &provider).await, children[0], "it gets another when it asks again");
    assert_eq!(child_of(&honest, &provider).await, honest_child);
    upstreams.stop().await;
}

#[tokio::test]
async fn the_least_recently_used_session_at_a_url_is_ended_for_a_new_one() {
    let server = serve("legacy").await;
    let mut options = quick(at_url("web", &server.url));
    options.gateway.sessions_max = 2;
    options.gateway.client_percent_max = 100;
    let (upstreams, provider) = start_one(options);
    let clients: Vec<Client> = (0..3).map(|_| Client::from_address(HOSTILE)).collect();
    for client in &clients {
        client.call(&provider, "echo", "{}").await.result();
    }
    // One is the node's own.
    eventually("it is ended at the upstream", || server.fake.session_count() == 3).await;
    eventually("so is its stream", || server.fake.get_count() == 3).await;
    assert_eq!((upstreams.health()[0].sessions, upstreams.health()[0].counts.evicted), (2, 1));
    upstreams.stop().await;
}

#[tokio::test]
async fn a_client_at_its_limit_is_refused_with_the_key_and_others_are_served() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = Instances::Session;
    options.gateway.processes_max = 2;
    options.gateway.queue_requests_max = 4;
    let (upstreams, provider) = start_one(options);
    let stop = CancellationToken::new();
    let busy = Client::from_address(HOSTILE);
    let hang = r#"{"name":"hang"}"#;
    let one = busy.send_until(&provider, "tools/call", hang, stop.clone());
    let two = busy.send_until(&provider, "tools/call", hang, stop.clone());
    let others = async {
        eventually("its call runs", || upstreams.health()[0].in_flight >= 1).await;
        let refused = Client::from_address(HOSTILE).call(&provider, "echo", "{}").await;
        let error = refused.error();
        assert!([42_903, 42_904].contains(&error.code) && error.status == 429, "{error:?}");
        assert!(error.message.contains("gateway.client_percent_max"), "{error:?}");
        eventually("both its calls run", || upstreams.health()[0].in_flight == 2).await;
        let refused = Client::from_address(HOSTILE).call(&provider, "echo", "{}").await;
        assert_eq!(refused.error().code, 42_903, "{refused:?}");
        Client::legacy().call(&provider, "echo", "{}").await.result();
        stop.cancel();
    };
    tokio::join!(one, two, others);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_refused_subscription_is_not_sent_to_the_next_child() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let client = Client::legacy();
    client.send(&provider, "resources/subscribe", r#"{"uri":"fake://refused"}"#).await.error();
    client.send(&provider, "resources/subscribe", r#"{"uri":"fake://a"}"#).await.result();
    client.call(&provider, "die", "{}").await;
    eventually("it is started again", || upstreams.health()[0].restarts >= 1).await;
    let mut lines = String::new();
    while !lines.contains("fake://a") {
        let reply = client.call(&provider, "lines", "{}").await;
        lines = reply.outcome.map(|result| result.get().to_owned()).unwrap_or_default();
    }
    assert!(!lines.contains("fake://refused"), "{lines}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_forged_request_state_is_refused_and_never_reaches_the_upstream() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let forged = crate::support::deps().states.mint() + "forged";
    let params = format!(r#"{{"name":"echo","arguments":{{}},"requestState":"{forged}"}}"#);
    for client in [Client::modern(), Client::legacy()] {
        let reply = client.send(&provider, "tools/call", &params).await;
        assert_eq!(reply.error().message, erlmcp::mcp::RequestStates::refusal().message);
        assert!(!client.call(&provider, "lines", "{}").await.result().to_string().contains("forged"));
    }
    upstreams.stop().await;
}
