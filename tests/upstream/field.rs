//! Upstreams that behave as real ones do. Each case was reported by a user whose gateway failed on it.
//! `tests/field/README.md` lists them.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use erlmcp::api::HealthState;
use erlmcp::mcp::{Era, Responder, RpcError};
use erlmcp::router::{Router, TaskKey};
use erlmcp::upstream::{UpstreamOptions, Upstreams};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::clock;
use crate::fake_http::{serve, serve_at};
use crate::quirky::{GONE, at, quirky, with_quirk};
use crate::support::{
    Client, SOON, at_url, catalog_where, eventually, fake, has_run_alone, names, quick, script, signal,
    start, start_one,
};

#[tokio::test]
async fn a_busy_server_that_reports_progress_is_not_ended() {
    let mut options = with_quirk("plain");
    options.upstream.timeout_ms = 300;
    let (upstreams, provider) = start_one(options);
    let (alice, bob) = (Client::legacy(), Client::legacy());
    clock::stopped(bob.call(&provider, "echo", "{}")).await.result();
    let folder = tempfile::tempdir().unwrap();
    let done = folder.path().join("done");
    let params = json!({"name": "echo", "arguments": {"work_until": done}, "_meta": {"progressToken": 1}});
    let request = alice.request("tools/call", &params.to_string());
    let (responder, mut progress) = Responder::new(None, CancellationToken::new());
    let working = async {
        provider.serve(&request, &alice.caller, &responder).await.unwrap();
        drop(responder);
    };
    // Time passes only when the server reports, so it is never silent for long, however slow it is.
    let reading = async {
        while progress.recv().await.is_some() {
            while progress.try_recv().is_some() {}
            tokio::time::advance(Duration::from_millis(50)).await;
        }
    };
    let others = async {
        // The third causes a ping, which times out before the fifth does.
        for _ in 0..5 {
            let late = bob.call(&provider, "echo", "{}").await;
            assert!(late.error().message.contains("no response within 300 ms"), "{late:?}");
        }
        std::fs::write(&done, "").unwrap();
    };
    clock::stopped(async { tokio::join!(working, reading, others) }).await;
    assert_eq!(upstreams.health()[0].restarts, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn the_tools_of_a_modern_upstream_stay_if_a_proxy_responds_for_it_while_it_restarts() {
    let server = serve("legacy modern").await;
    let mut options = quick(at_url("web", &server.url));
    options.restart_ms = (20, 100);
    let (upstreams, provider) = start_one(options);
    let client = Client::modern();
    client.call(&provider, "echo", "{}").await.result();
    let port = server.port;
    server.stop().await;
    client.call(&provider, "echo", "{}").await.error();
    let server = serve_at("legacy modern", port).await;
    server.fake.discoveries_refused.store(2, Ordering::Relaxed);
    let is_over = || server.fake.discoveries_refused.load(Ordering::Relaxed) == 0;
    eventually("the proxy has responded twice", is_over).await;
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    assert_eq!(upstreams.health()[0].eras, ["modern", "legacy"]);
    assert_eq!(names(&provider.catalog(Era::Modern).borrow().clone()), ["echo"]);
    client.call(&provider, "echo", "{}").await.result();
    upstreams.stop().await;
}

#[tokio::test]
async fn an_upstream_that_supports_the_newer_era_from_now_on_is_asked_in_it() {
    clock::steady();
    let server = serve("legacy modern").await;
    // All that a first start asks.
    server.fake.discoveries_refused.store(4, Ordering::Relaxed);
    let mut options = quick(at_url("web", &server.url));
    options.refresh_ms = 100;
    let (upstreams, provider) = start_one(options);
    let client = Client::modern();
    client.call(&provider, "echo", "{}").await.result();
    eventually("it is asked again", || upstreams.health()[0].eras == ["modern", "legacy"]).await;
    client.call(&provider, "echo", "{}").await.result();
    let calls = server.fake.of_method("tools/call");
    let is_modern: Vec<bool> = calls.iter().map(|call| call.headers.contains_key("mcp-method")).collect();
    assert_eq!((is_modern, server.fake.session_count()), (vec![false, true], 1));
    upstreams.stop().await;
}

#[tokio::test]
async fn the_start_of_a_session_goes_on_when_the_call_that_caused_it_is_cancelled() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let mut options = with_quirk("plain");
    options.upstream.instances = erlmcp::config::Instances::Session;
    let slow =
        format!("echo >> {}; sleep 1; exec python3 {} plain", starts.display(), script("fake_quirks.py"));
    (options.upstream.command, options.upstream.args) = (Some("sh".to_owned()), vec!["-c".to_owned(), slow]);
    let (upstreams, provider) = start_one(options);
    provider.first_start().await;
    let count = || std::fs::read_to_string(&starts).unwrap().len();
    let before = count();
    let client = Client::legacy();
    let stop = CancellationToken::new();
    let first = client.send_until(&provider, "tools/call", r#"{"name":"echo"}"#, stop.clone());
    let cancelling = async {
        eventually("its program starts", || count() > before).await;
        stop.cancel();
    };
    assert!(tokio::join!(first, cancelling).0.outcome.is_err());
    client.call(&provider, "echo", "{}").await.result();
    assert_eq!(count(), before + 1, "the second call waits for the start that the first one caused");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_list_that_fails_once_at_the_start_is_read_again() {
    let (upstreams, provider) = start_one(with_quirk("late-list"));
    let catalog = catalog_where(&provider, Era::Legacy, |catalog| !catalog.tools.items.is_empty()).await;
    assert_eq!(names(&catalog), ["echo"]);
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn tools_can_be_used_though_other_lists_are_never_answered_or_broken() {
    clock::steady();
    let (upstreams, provider) = start_one(with_quirk("bad-lists"));
    let called = async { Client::legacy().call(&provider, "echo", "{}").await.result() };
    // A list that is never answered takes 30 s.
    tokio::time::timeout(Duration::from_secs(29), called).await.expect("the call waits for the other lists");
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    assert_eq!(names(&provider.catalog(Era::Legacy).borrow().clone()), ["echo"]);
    assert_eq!(upstreams.health()[0].restarts, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_program_has_the_configured_time_for_its_start() {
    let mut options = fake("up", &[]);
    (options.upstream.command, options.upstream.args) = (Some("sleep".to_owned()), vec!["60".to_owned()]);
    options.upstream.start_timeout_s = 1;
    let (upstreams, _provider) = start_one(options);
    let reason = || upstreams.health()[0].last_error.clone().unwrap_or_default();
    eventually("it took too long", || reason().contains("no response within 1000 ms")).await;
    upstreams.stop().await;
}

#[tokio::test]
async fn a_modern_program_has_that_time_at_each_restart_too() {
    let folder = tempfile::tempdir().unwrap();
    let (hold, held) = (folder.path().join("hold"), folder.path().join("hold.seen"));
    let mut options = fake("up", &["--eras", "modern", "--hold-start-with", hold.to_str().unwrap()]);
    options.upstream.start_timeout_s = 3_600;
    let (upstreams, provider) = start_one(options);
    let pid = async || Client::modern().call(&provider, "pids", "{}").await.result()["pid"].as_u64().unwrap();
    let first = clock::stopped(pid()).await;
    std::fs::write(&hold, "").unwrap();
    signal(first, rustix::process::Signal::KILL);
    eventually("the next process starts", || std::fs::read(&held).is_ok_and(|pid| !pid.is_empty())).await;
    let slow: u64 = std::fs::read_to_string(&held).unwrap().parse().unwrap();
    tokio::time::advance(Duration::from_secs(45)).await;
    std::fs::remove_file(&hold).unwrap();
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    assert_eq!(pid().await, slow, "the slow process was given up");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_call_finds_a_server_that_is_back_before_the_next_try_is_due() {
    for client in [Client::legacy(), Client::modern()] {
        let server = serve("legacy modern").await;
        let mut options = at_url("web", &server.url);
        options.restart_ms = (20, 600_000);
        let (upstreams, provider) = start_one(options);
        client.call(&provider, "echo", "{}").await.result();
        let port = server.port;
        server.stop().await;
        for _ in 0..12 {
            client.call(&provider, "echo", "{}").await.error();
        }
        let _server = serve_at("legacy modern", port).await;
        client.call(&provider, "echo", "{}").await.result();
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_child_gets_the_variables_that_are_named_for_it() {
    let mut options = with_quirk("plain");
    // Cargo sets it; it is none of those that every child gets.
    options.upstream.env_pass = vec!["CARGO_PKG_NAME".to_owned()];
    let (upstreams, provider) = start_one(options);
    let seen = Client::legacy().call(&provider, "echo", "{}").await.text();
    let seen: Value = serde_json::from_str(&seen).unwrap();
    assert_eq!((&seen["CARGO_PKG_NAME"], &seen["CARGO_PKG_VERSION"]), (&json!("erlmcp-node"), &Value::Null));
    upstreams.stop().await;
}

#[tokio::test]
async fn a_hung_child_is_found_by_a_ping_and_replaced() {
    let mut options = fake("up", &[]);
    options.upstream.timeout_ms = 300;
    options.stop_step_ms = 100;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let pid = clock::stopped(client.call(&provider, "pids", "{}")).await.result()["pid"].as_u64().unwrap();
    signal(pid, rustix::process::Signal::STOP);
    for _ in 0..3 {
        assert!(client.call(&provider, "pids", "{}").await.error().message.contains("no response within"));
    }
    eventually("it is started again", || upstreams.health()[0].restarts >= 1).await;
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    assert_ne!(
        clock::stopped(client.call(&provider, "pids", "{}")).await.result()["pid"].as_u64().unwrap(),
        pid
    );
    upstreams.stop().await;
}

#[tokio::test]
async fn a_slow_call_does_not_make_a_child_suspect_that_answers_others() {
    let mut options = fake("up", &[]);
    options.upstream.timeout_ms = 300;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let pid = clock::stopped(client.call(&provider, "pids", "{}")).await.result()["pid"].clone();
    let pings = async || {
        let lines = client.call(&provider, "lines", "{}").await.result();
        lines["lines"].to_string().matches("ping").count()
    };
    let before = clock::stopped(pings()).await;
    for _ in 0..3 {
        client.call(&provider, "hang", "{}").await.error();
    }
    // The child has all the time that it needs to respond to the ping.
    clock::stopped(async { while pings().await == before {} }).await;
    client.call(&provider, "hang", "{}").await.error();
    assert_eq!(clock::stopped(client.call(&provider, "pids", "{}")).await.result()["pid"], pid);
    assert_eq!(upstreams.health()[0].restarts, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn the_first_refused_connection_sets_an_upstream_down() {
    let server = serve("legacy modern").await;
    let (upstreams, provider) = start_one(quick(at_url("web", &server.url)));
    let client = Client::modern();
    client.call(&provider, "echo", "{}").await.result();
    server.stop().await;
    client.call(&provider, "echo", "{}").await.error();
    eventually("it is down", || upstreams.health()[0].state == HealthState::Down).await;
    assert!(upstreams.health()[0].last_error.as_ref().unwrap().contains("refused"));
    upstreams.stop().await;
}

#[tokio::test]
async fn calls_wait_for_a_child_that_served_and_died() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    for _ in 0..4 {
        client.call(&provider, "echo", "{}").await.result();
        client.call(&provider, "die", "{}").await.error();
        client.call(&provider, "echo", "{}").await.result();
    }
    upstreams.stop().await;
}

/// A router in front of upstreams, which may take so long to start.
fn routed(options: Vec<UpstreamOptions>, start_wait: Duration) -> (Upstreams, Arc<Router>, DropGuard) {
    let (upstreams, providers) = start(options);
    let stop = CancellationToken::new();
    let router = Router::start(providers, start_wait, TaskKey::derive(b"field"), Arc::default(), &stop);
    (upstreams, router, stop.drop_guard())
}

fn echoes(router: &Router) -> Vec<String> {
    let all = names(&router.catalog(Era::Legacy).borrow().clone());
    all.into_iter().filter(|name| name.ends_with("echo")).collect()
}

async fn call(router: &Router, name: &str) -> Result<String, RpcError> {
    let client = Client::legacy();
    let request = client.request("tools/call", &json!({"name": name, "arguments": {}}).to_string());
    let (responder, _outbox) = Responder::new(None, CancellationToken::new());
    if router.routes().must_wait(&erlmcp::access::Rights::ALL, Era::Legacy, &request) {
        router.routes().started(Era::Legacy).await;
    }
    router
        .routes()
        .resolve(&erlmcp::access::Rights::ALL, client.caller.era(), Some(&request))
        .serve(&request, &client.caller, &responder)
        .await
        .map(|result| result.get().to_owned())
}

#[tokio::test]
async fn lists_and_calls_wait_for_an_upstream_that_starts_for_the_first_time() {
    let mut slow = fake("slow", &[]);
    let server = script("fake_stdio.py");
    slow.upstream.command = Some("sh".to_owned());
    slow.upstream.args = vec!["-c".to_owned(), format!("sleep 0.5; exec python3 {server}")];
    let (upstreams, router, _stop) = routed(vec![slow, fake("quick", &[])], SOON);
    assert!(!router.routes().has_started(Era::Legacy));
    let listing = async {
        router.routes().started(Era::Legacy).await;
        assert_eq!(echoes(&router), ["slow__echo", "quick__echo"]);
    };
    let (reply, ()) = tokio::join!(call(&router, "slow__echo"), listing);
    reply.unwrap();
    upstreams.stop().await;
}

#[tokio::test]
async fn a_call_for_an_upstream_that_is_not_available_gets_that_error() {
    let mut gone = fake("gone", &[]);
    gone.upstream.command = Some("/nonexistent/server".to_owned());
    let (upstreams, router, _stop) = routed(vec![gone, fake("up", &[])], SOON);
    for (name, says) in [
        ("gone__search", "program not found: /nonexistent/server"),
        ("search", "unknown tool \"search\"; upstream \"gone\" may have it, but is still starting or down"),
    ] {
        let error = call(&router, name).await.unwrap_err();
        assert!(error.message.contains(says), "{error:?}");
        assert_eq!(error.data.unwrap().get(), r#"{"mayHaveRun":false,"upstream":"gone"}"#);
    }
    call(&router, "up__echo").await.unwrap();
    call(&router, "echo").await.unwrap();
    upstreams.stop().await;
}

#[tokio::test]
async fn the_prefix_of_names_depends_only_on_the_configuration() {
    let named = |name: &str, prefix: Option<&str>| {
        let mut options = fake(name, &[]);
        options.upstream.prefix = prefix.map(str::to_owned);
        UpstreamOptions { prefix: options.upstream.prefix.clone().filter(|p| !p.is_empty()), ..options }
    };
    for (options, expected) in [
        (vec![named("a", None)], vec!["echo"]),
        (vec![named("a", Some("x"))], vec!["x__echo"]),
        (
            vec![named("a", None), named("b", Some("x")), named("c", Some(""))],
            vec!["a__echo", "x__echo", "echo"],
        ),
    ] {
        let (upstreams, router, _stop) = routed(options, SOON);
        router.routes().started(Era::Legacy).await;
        assert_eq!(echoes(&router), expected);
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn one_hung_upstream_delays_no_other() {
    let (upstreams, router, _stop) = routed(vec![fake("hung", &[]), fake("up", &[])], SOON);
    router.routes().started(Era::Legacy).await;
    signal(upstreams.health()[0].pids[0].into(), rustix::process::Signal::STOP);
    let client = Client::legacy();
    let ask = |method: &str, params: &str| {
        let (request, router, caller) = (client.request(method, params), &router, &client.caller);
        async move {
            let (responder, _outbox) = Responder::new(None, CancellationToken::new());
            let reply = router
                .routes()
                .resolve(&erlmcp::access::Rights::ALL, caller.era(), Some(&request))
                .serve(&request, caller, &responder)
                .await;
            reply.map(|result| result.get().to_owned())
        }
    };
    let both = async {
        ask("logging/setLevel", r#"{"level":"info"}"#).await.unwrap();
        ask("resources/read", r#"{"uri":"fake://a"}"#).await.unwrap();
    };
    tokio::time::timeout(SOON, both).await.expect("they wait for the hung one");
    upstreams.stop().await;
}

#[tokio::test]
async fn progress_on_another_stream_than_the_response_is_not_lost() {
    clock::steady();
    let server = serve("legacy").await;
    let (upstreams, provider) = start_one(quick(at_url("web", &server.url)));
    let client = Client::legacy();
    client.call(&provider, "echo", "{}").await.result();
    eventually("the GET streams are open", || server.fake.get_count() == 2).await;
    // The first time nobody knows that the server does so.
    let in_time = client.call_with_token(&provider, "progress_apart", "1").await.frames.len() as u64;
    eventually("it came", || upstreams.health()[0].counts.dropped + in_time == 1).await;
    for _ in 0..20 {
        let reply = client.call_with_token(&provider, "progress_apart", "1").await;
        assert_eq!(reply.methods(), ["notifications/progress"], "{reply:?}");
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn calls_answered_by_event_streams_share_connections() {
    clock::steady();
    let server = quirky(
        |_, request, response| {
            let reply = Bytes::from(format!("data: {response}\n\n"));
            let end = async {
                tokio::time::sleep(Duration::from_millis(2)).await;
                Ok::<_, std::convert::Infallible>(Bytes::from(": end\n\n"))
            };
            let stream = futures_util::stream::iter([Ok(reply)]).chain(futures_util::stream::once(end));
            let body = Body::from_stream(stream);
            (request["method"] == "tools/call")
                .then(|| ([("content-type", "text/event-stream")], body).into_response())
        },
        GONE,
    )
    .await;
    let (upstreams, provider) = start_one(at(&server));
    let client = Client::legacy();
    for _ in 0..50 {
        client.call(&provider, "echo", "{}").await.result();
        // A client that waits for the response and then thinks, if only for a moment.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let peers = server.peers.lock().unwrap().len();
    assert!(peers < 10, "{peers} connections for 50 calls");
    upstreams.stop().await;
}

fn open_files() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

/// So often, or as `ERLMCP_FIELD_CYCLES` says.
pub fn cycles(usual: usize) -> usize {
    std::env::var("ERLMCP_FIELD_CYCLES").ok().and_then(|cycles| cycles.parse().ok()).unwrap_or(usual)
}

#[tokio::test]
async fn a_server_that_restarts_often_leaves_no_open_files_or_sessions() {
    if has_run_alone("field::a_server_that_restarts_often_leaves_no_open_files_or_sessions") {
        return;
    }
    let mut server = serve("legacy modern").await;
    let port = server.port;
    let (upstreams, provider) = start_one(quick(at_url("web", &server.url)));
    let (client, modern) = (Client::legacy(), Client::modern());
    let mut before = 0;
    for cycle in 0..cycles(10) {
        for client in [&client, &modern] {
            eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
            client.call(&provider, "echo", "{}").await.result();
        }
        eventually("all streams are open", || {
            server.fake.get_count() == 2 && server.fake.listener_count() == 1
        })
        .await;
        if cycle == 1 {
            before = open_files();
        }
        server.stop().await;
        modern.call(&provider, "echo", "{}").await.error();
        eventually("it is down", || upstreams.health()[0].state == HealthState::Down).await;
        server = serve_at("legacy modern", port).await;
    }
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    eventually("files are back", || open_files() <= before + 2).await;
    assert_eq!(upstreams.health()[0].sessions, 1);
    upstreams.stop().await;
}

#[tokio::test]
async fn cancelled_calls_leave_no_files_permits_or_processes() {
    if has_run_alone("field::cancelled_calls_leave_no_files_permits_or_processes") {
        return;
    }
    let server = serve("legacy modern").await;
    for (mut options, client) in [
        (quick(at_url("web", &server.url)), Client::legacy()),
        (quick(at_url("web", &server.url)), Client::modern()),
        (fake("up", &[]), Client::legacy()),
    ] {
        options.abandoned_permit_ms = 10;
        let (upstreams, provider) = start_one(options);
        client.call(&provider, "echo", "{}").await.result();
        let before = open_files();
        for _ in 0..cycles(200).div_ceil(50) {
            let stop = CancellationToken::new();
            let hang = r#"{"name":"hang"}"#;
            let calls = (0..50).map(|_| client.send_until(&provider, "tools/call", hang, stop.clone()));
            let cancelling = async {
                eventually("they run", || upstreams.health()[0].in_flight == 50).await;
                stop.cancel();
            };
            tokio::join!(futures_util::future::join_all(calls), cancelling);
            eventually("their slots are free", || upstreams.health()[0].in_flight == 0).await;
        }
        client.call(&provider, "echo", "{}").await.result();
        // Idle connections are kept for 4 s.
        eventually("files are back", || open_files() <= before + 4).await;
        upstreams.stop().await;
    }
}

/// A server of revision 2024-11-05: a GET of `/sse` brings an address and then all responses.
async fn old_server() -> (String, JoinHandle<()>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/sse", listener.local_addr().unwrap());
    let streams: Arc<Mutex<Vec<tokio::sync::mpsc::Sender<String>>>> = Arc::default();
    let opened = streams.clone();
    // Streams on which nothing comes any more.
    let dead: Arc<Mutex<HashSet<usize>>> = Arc::default();
    let open = move || async move {
        let (sender, receiver) = tokio::sync::mpsc::channel(9);
        let mut streams = opened.lock().unwrap();
        sender.try_send(format!("event: endpoint\ndata: /messages?id={}\n\n", streams.len())).unwrap();
        streams.push(sender);
        let events = futures_util::stream::unfold(receiver, |mut receiver| async {
            Some((Ok::<_, std::convert::Infallible>(receiver.recv().await?), receiver))
        });
        ([("content-type", "text/event-stream")], Body::from_stream(events)).into_response()
    };
    let take = move |uri: Uri, body: Bytes| async move {
        let request: Value = serde_json::from_slice(&body).unwrap();
        let result = match request["method"].as_str().unwrap() {
            "initialize" => json!({"protocolVersion": "2024-11-05", "capabilities": {"tools": {}},
                "serverInfo": {"name": "old", "version": "1"}}),
            "tools/list" => json!({"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]}),
            "tools/call" => json!({"content": [{"type": "text", "text": uri.query()}]}),
            _ => Value::Null,
        };
        if request.get("id").is_some() {
            let mut reply = json!({"jsonrpc": "2.0", "id": request["id"], "result": result});
            if result.is_null() {
                let error = json!({"code": -32601, "message": "no"});
                reply = json!({"jsonrpc": "2.0", "id": request["id"], "error": error});
            }
            let to: usize = uri.query().unwrap().trim_start_matches("id=").parse().unwrap();
            if request["params"]["arguments"]["dies"] == true {
                dead.lock().unwrap().insert(to);
            }
            if dead.lock().unwrap().contains(&to) {
                return (StatusCode::ACCEPTED, "Accepted");
            }
            let stream = streams.lock().unwrap()[to].clone();
            stream.send(format!("event: message\ndata: {reply}\n\n")).await.unwrap();
        }
        (StatusCode::ACCEPTED, "Accepted")
    };
    let routes = axum::Router::new();
    let routes = routes.route("/sse", axum::routing::get(open)).route("/messages", axum::routing::post(take));
    (url, tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() }))
}

#[tokio::test]
async fn a_server_with_the_old_sse_transport_works() {
    let (url, task) = old_server().await;
    let (upstreams, provider) = start_one(quick(at_url("old", &url)));
    let (alice, bob) = (Client::legacy(), Client::legacy());
    let (first, second) =
        (alice.call(&provider, "echo", "{}").await, bob.call(&provider, "echo", "{}").await);
    assert_ne!(first.text(), second.text(), "each client has a session of its own");
    assert_eq!(alice.call(&provider, "echo", "{}").await.text(), first.text());
    assert_eq!((&*upstreams.health()[0].transport, upstreams.health()[0].sessions), ("sse", 2));
    upstreams.stop().await;
    task.abort();
}

#[tokio::test]
async fn a_session_whose_event_stream_fell_silent_gets_a_new_one() {
    clock::steady();
    let (url, task) = old_server().await;
    let mut options = quick(at_url("old", &url));
    options.upstream.timeout_ms = 200;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    client.call(&provider, "echo", "{}").await.text();
    client.call(&provider, "echo", r#"{"dies":true}"#).await.error();
    let mut failed = 0;
    while client.call(&provider, "echo", "{}").await.outcome.is_err() {
        failed += 1;
        assert!(failed < 10, "no new stream");
    }
    upstreams.stop().await;
    task.abort();
}

#[tokio::test]
async fn a_server_whose_proxy_answered_404_for_a_while_is_found_again() {
    static IS_AWAY: AtomicBool = AtomicBool::new(true);
    let server = quirky(
        |_, _, _| IS_AWAY.load(Ordering::Relaxed).then(|| StatusCode::NOT_FOUND.into_response()),
        GONE,
    )
    .await;
    let (upstreams, provider) = start_one(at(&server));
    eventually("it is down", || upstreams.health()[0].state == HealthState::Down).await;
    IS_AWAY.store(false, Ordering::Relaxed);
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    assert_eq!(Client::legacy().call(&provider, "echo", "{}").await.text(), "ok");
    assert_eq!(upstreams.health()[0].transport, "http");
    upstreams.stop().await;
}
