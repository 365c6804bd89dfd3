//! Clients of each protocol era at upstreams that speak one era or both: all see and use the same.

use std::time::Duration;

use erlmcp::mcp::{ClientCapabilities, Era, LogLevel, Provider, raw};
use erlmcp::upstream::UpstreamOptions;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::fake_http::{Server, serve};
use crate::support::{
    Client, at_url, catalog_where, eventually, fake, lines_with, names, next_updated, quick, start_one,
};

const ERAS: [Era; 2] = [Era::Legacy, Era::Modern];
/// Transport with a process for each session.
const OWN: &str = "stdio, one for each session";

fn client(era: Era) -> Client {
    let mut client = if era == Era::Legacy { Client::legacy() } else { Client::modern() };
    client.caller.log_level = Some(LogLevel::Info);
    client.responding(|server_request| {
        assert_eq!(server_request["method"], "elicitation/create");
        Some(json!({"result": {"action": "accept", "content": {"name": "Ada"}}}))
    })
}

/// One upstream of each transport that speaks `eras`.
async fn upstreams(eras: &'static str) -> Vec<(&'static str, UpstreamOptions, Option<Server>)> {
    let server = serve(eras).await;
    let url = quick(at_url("up", &server.url));
    let mut own = fake("up", &["--eras", &eras.replace(' ', ",")]);
    own.upstream.instances = erlmcp::config::Instances::Session;
    vec![
        ("stdio", fake("up", &["--eras", &eras.replace(' ', ",")]), None),
        (OWN, own, None),
        ("http", url, Some(server)),
    ]
}

#[tokio::test]
async fn clients_of_both_eras_use_each_upstream_alike_whichever_era_it_speaks() {
    println!("{:8} {:14} {:28} result", "client", "upstream", "transport");
    for eras in ["legacy", "modern", "legacy modern"] {
        for (transport, options, _server) in upstreams(eras).await {
            let (upstreams, provider) = start_one(options);
            let mut lists = Vec::new();
            for era in ERAS {
                lists.push(names(&*catalog_where(&provider, era, |c| !c.tools.items.is_empty()).await));
            }
            assert_eq!(lists[0], lists[1], "{eras} {transport}");
            for era in ERAS {
                uses(&provider, &client(era), transport).await;
                println!("{:8} {eras:14} {transport:28} alike", format!("{era:?}"));
            }
            for era in ERAS {
                cancels(&provider, &client(era)).await;
            }
            upstreams.stop().await;
        }
    }
}

/// The common requests of one client, with the results that its era has.
async fn uses(provider: &Arc<dyn Provider>, client: &Client, transport: &str) {
    let is_modern = client.caller.era() == Era::Modern;
    let echoed = client.call(provider, "echo", r#"{"a":1.50}"#).await.result();
    assert!(echoed["content"].is_array() && (is_modern || echoed.get("resultType").is_none()), "{echoed}");
    let progress = client.call_with_token(provider, "progress", "\"mine\"").await;
    assert_eq!((progress.text().as_str(), progress.methods()), ("done", vec!["notifications/progress"; 3]));
    assert!(progress.frames.iter().all(|frame| frame["params"]["progressToken"] == "mine"));
    let failed = client.call(provider, "fail", "{}").await;
    assert_eq!((failed.error().code, &*failed.error().message), (-32055, "I failed"));
    let logged = client.call(provider, "log", "{}").await;
    assert_eq!(logged.text(), "logged");
    assert!(logged.methods().contains(&"notifications/message"), "{transport}: {logged:?}");
    let asked = client.call(provider, "ask", "{}").await.result();
    assert!(asked["answered"].to_string().contains("Ada"), "{transport}: {asked}");
    // A process for each call takes time.
    let at_once = if transport == OWN { 5 } else { 50 };
    let all = join_all((0..at_once).map(|_| client.call(provider, "echo", "{}"))).await;
    assert!(all.iter().all(|reply| reply.outcome.is_ok()));
}

/// A call that the client gives up. Nothing else would end it for an hour.
async fn cancels(provider: &Arc<dyn Provider>, client: &Client) {
    let stop = CancellationToken::new();
    let hanging = client.send_until(provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let cancelling = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        stop.cancel();
    };
    assert!(tokio::join!(hanging, cancelling).0.outcome.is_err());
}

#[tokio::test]
async fn a_missing_resource_has_the_error_of_the_clients_era() {
    for eras in ["legacy", "modern"] {
        let (upstreams, provider) = start_one(fake("up", &["--eras", eras]));
        for (era, code) in [(Era::Legacy, -32002), (Era::Modern, -32602)] {
            let client = client(era);
            let read = client.send(&provider, "resources/read", r#"{"uri":"fake://a"}"#).await.result();
            assert_eq!(read["contents"][0]["text"], "A");
            let missing = client.send(&provider, "resources/read", r#"{"uri":"fake://none"}"#).await;
            let data: Value = serde_json::from_str(missing.error().data.as_ref().unwrap().get()).unwrap();
            assert_eq!((missing.error().code, data), (code, json!({"uri": "fake://none"})), "{eras} {era:?}");
        }
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_client_is_not_asked_across_the_eras_for_what_it_has_not_declared() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let mut client = client(Era::Modern);
    client.caller.capabilities = Arc::default();
    let reply = client.call(&provider, "ask", "{}").await;
    let required = reply.error().data.as_ref().unwrap().get();
    assert_eq!((reply.error().code, required), (-32021, r#"{"requiredCapabilities":{"elicitation":{}}}"#));
    assert!(upstreams.health().remove(0).missing.is_empty(), "it has no tasks to lose");
    upstreams.stop().await;

    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy", "--tasks"]));
    client.call(&provider, "echo", "{}").await;
    assert_eq!(upstreams.health().remove(0).missing["modern"], ["tasks"]);
    upstreams.stop().await;

    let server = serve("modern").await;
    let (upstreams, provider) = start_one(quick(at_url("up", &server.url)));
    let reply = Client::legacy().call(&provider, "bad", "{}").await;
    assert!(reply.error().message.contains("needs a client with the capability sampling"), "{reply:?}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_tool_may_ask_several_times_and_several_input_requests_at_once() {
    for eras in ["legacy", "modern"] {
        let (upstreams, provider) = start_one(fake("up", &["--eras", eras]));
        for era in ERAS {
            for (rounds, each) in [(1, 3), (3, 1), (2, 2)] {
                let arguments = json!({"rounds": rounds, "each": each}).to_string();
                let replies =
                    client(era).call(&provider, "survey", &arguments).await.result()["answers"].clone();
                let replies = replies.as_array().unwrap();
                assert_eq!(replies.len(), rounds * each, "{eras} {era:?}");
                assert!(replies.iter().all(|reply| reply["content"]["name"] == "Ada"), "{replies:?}");
            }
        }
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_legacy_client_that_refuses_a_form_cancels_it_and_too_many_input_requests_end_the_call() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "modern"]));
    let refusing = Client::legacy().responding(|_| Some(json!({"error": {"code": -1, "message": "no"}})));
    assert_eq!(refusing.call(&provider, "ask", "{}").await.result()["answered"], json!({"action": "cancel"}));
    let endless = client(Era::Legacy).call(&provider, "survey", r#"{"rounds":11,"each":1}"#).await;
    assert!(endless.error().message.contains("asks more than 10 times in one call"), "{endless:?}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_modern_client_is_sent_to_the_pages_of_a_legacy_tool_first() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let mut client = client(Era::Modern).responding(|server_request| {
        let page = json!({"mode": "url", "url": "http://x/", "message": "sign in"});
        assert_eq!(server_request["params"], page);
        Some(json!({"result": {"action": "accept"}}))
    });
    let lacking = client.call(&provider, "ask_page", "{}").await;
    let required = lacking.error().data.as_ref().unwrap().get();
    assert_eq!(required, r#"{"requiredCapabilities":{"elicitation":{"url":{}}}}"#);
    upstreams.stop().await;
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let capabilities = raw(&json!({"elicitation": {"form": {}, "url": {}}}));
    client.caller.capabilities = Arc::new(ClientCapabilities::read(&capabilities).unwrap());
    let params = &client.call(&provider, "ask_page", "{}").await.result()["params"];
    assert_eq!(params.get("inputResponses"), None, "the older era does not have it");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_waiting_call_goes_on_only_for_its_own_request_and_once() {
    clock::steady();
    let mut options = fake("up", &["--eras", "legacy"]);
    options.gateway.input_timeout_ms = 1_000;
    let (upstreams, provider) = start_one(options);
    let silent = client(Era::Modern).responding(|_| None);
    let call = r#"{"name":"ask","arguments":{"a":1}}"#;
    let asked = silent.send(&provider, "tools/call", call).await.result();
    let state = asked["requestState"].as_str().unwrap();
    let (id, server_request) = asked["inputRequests"].as_object().unwrap().iter().next().unwrap();
    assert_eq!(server_request["method"], "elicitation/create");
    let again = |state: &str, arguments: Value, replies: Value| {
        json!({"name": "ask", "arguments": arguments, "requestState": state, "inputResponses": replies})
            .to_string()
    };
    let accept = json!({id: {"action": "accept", "content": {"name": "Ada"}}});
    let mut other = silent.clone();
    other.caller.principal = "somebody else".into();
    let sent = async |client: &Client, params: String| client.send(&provider, "tools/call", &params).await;
    let mut wrong = vec![
        (&silent, again(state, json!({"a": 2}), accept.clone())),
        (&other, again(state, json!({"a": 1}), accept.clone())),
    ];
    // Any digit behind the cluster and the node.
    for at in state.rfind('.').unwrap() + 1..state.len() {
        let digit = if &state[at..=at] == "0" { "1" } else { "0" };
        let altered = format!("{}{digit}{}", &state[..at], &state[at + 1..]);
        wrong.push((&silent, again(&altered, json!({"a": 1}), accept.clone())));
    }
    for (client, params) in wrong {
        let refused = sent(client, params).await;
        let error = refused.error();
        assert_eq!((error.code, &*error.message), (-32602, "requestState is not valid or has expired"));
    }
    let pending = sent(&silent, again(state, json!({"a": 1}), json!({"unknown": {}}))).await.result();
    assert_eq!(pending["inputRequests"], asked["inputRequests"], "the same input request again");
    let next = pending["requestState"].as_str().unwrap();
    assert!(
        sent(&silent, again(state, json!({"a": 1}), accept.clone())).await.outcome.is_err(),
        "used twice"
    );
    let done = sent(&silent, again(next, json!({"a": 1}), accept.clone())).await.result();
    assert_eq!(done["answered"]["content"]["name"], "Ada");

    let left = silent.send(&provider, "tools/call", call).await.result();
    lines_with(&provider, &silent, r#""action":"cancel""#, 1).await;
    let late = sent(&silent, again(left["requestState"].as_str().unwrap(), json!({"a": 1}), accept)).await;
    assert_eq!(late.error().code, -32602);
    eventually("no call is left", || upstreams.health()[0].in_flight == 0).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn a_tool_that_runs_only_as_a_task_gives_a_modern_client_its_result() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy", "--tasks"]));
    let client = client(Era::Modern);
    assert_eq!(client.call(&provider, "work", r#"{"id":"t1"}"#).await.text(), "result of t1");
    let stop = CancellationToken::new();
    let params = r#"{"name":"work","arguments":{"id":"endless"}}"#;
    let working = client.send_until(&provider, "tools/call", params, stop.clone());
    let stopping = async {
        lines_with(&provider, &client, r#""method":"tasks/result""#, 2).await;
        stop.cancel();
    };
    assert!(tokio::join!(working, stopping).0.outcome.is_err());
    lines_with(&provider, &client, r#""method":"tasks/cancel""#, 1).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn clients_hear_of_changed_resources_and_lists_across_the_eras() {
    for (eras, era) in [("legacy", Era::Modern), ("modern", Era::Legacy)] {
        let (upstreams, provider) = start_one(fake("up", &["--eras", eras]));
        let client = client(era);
        let mut events = provider.events();
        let uri = r#"{"uri":"fake://a"}"#;
        client.send(&provider, "resources/subscribe", uri).await.result();
        let subscribed = match eras {
            "legacy" => r#""method":"resources/subscribe""#,
            _ => r#""resourceSubscriptions":["fake://a"]"#,
        };
        lines_with(&provider, &client, subscribed, 1).await;
        client.call(&provider, "touch", uri).await.result();
        assert_eq!(next_updated(&mut events).await, "fake://a", "{eras}");
        client.call(&provider, "grow", r#"{"name":"new"}"#).await.result();
        catalog_where(&provider, era, |catalog| names(catalog).contains(&"new".to_owned())).await;
        client.unsubscribe();
        if eras == "legacy" {
            lines_with(&provider, &client, r#""method":"resources/unsubscribe""#, 1).await;
        } else {
            lines_with(&provider, &client, r#""method":"subscriptions/listen""#, 3).await;
        }
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_modern_client_has_a_child_of_its_own_for_each_call_where_sessions_have_their_own() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = erlmcp::config::Instances::Session;
    let (upstreams, provider) = start_one(options);
    let client = client(Era::Modern);
    let pid = async || client.call(&provider, "pids", "{}").await.result()["pid"].as_u64().unwrap();
    let (first, second) = (pid().await, pid().await);
    assert_ne!(first, second);
    eventually("both are gone", || ![first, second].into_iter().any(crate::support::is_alive)).await;
    assert_eq!(upstreams.health()[0].sessions, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn an_input_request_whose_user_has_left_gives_way_to_another_client_of_a_shared_process() {
    for (gone, era) in ERAS.into_iter().flat_map(|gone| ERAS.map(|era| (gone, era))) {
        clock::steady();
        let mut options = fake("up", &["--eras", "legacy"]);
        options.gateway.shared_input_ms = 200;
        let (upstreams, provider) = start_one(options);
        let (was_asked, asked) = tokio::sync::watch::channel(false);
        let silent = client(gone).responding(move |_| was_asked.send(true).ok().and(None));
        let others = async {
            eventually("the first client is asked", || *asked.borrow()).await;
            let early = clock::stopped(client(Era::Legacy).call(&provider, "ask", "{}")).await.result();
            assert!(early["refused"].is_object(), "the first user may still respond: {early}");
            tokio::time::sleep(Duration::from_millis(200)).await;
            client(era).call(&provider, "ask", "{}").await.result()
        };
        let (_, late) = tokio::join!(silent.call(&provider, "ask", "{}"), others);
        assert_eq!(late["answered"]["content"]["name"], "Ada", "{gone:?} {era:?}: {late}");
        assert_eq!(upstreams.health()[0].in_flight, 0, "a suspended call that has ended holds no permit");
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_shared_process_gets_a_response_to_its_input_request_when_the_call_is_given_up() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let (stop, other) = (CancellationToken::new(), client(Era::Legacy));
    let leaves = stop.clone();
    let leaving = Client::legacy().responding(move |_| {
        leaves.cancel();
        None
    });
    assert!(stop.run_until_cancelled(leaving.call(&provider, "ask", "{}")).await.is_none());
    lines_with(&provider, &other, "cancel", 2).await;
    assert_eq!(other.call(&provider, "ask", "{}").await.result()["answered"]["content"]["name"], "Ada");
    upstreams.stop().await;
}
