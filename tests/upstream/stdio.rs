//! Child processes that behave.

use erlmcp::api::HealthState;
use erlmcp::config::Instances;
use erlmcp::mcp::{Era, LogLevel};
use erlmcp::upstream::UpstreamOptions;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::support::{
    Client, catalog_where, eventually, fake, has_run_alone, is_alive, kill_9, names, next_updated, script,
    start, start_one,
};

#[tokio::test]
async fn all_pages_of_a_childs_lists_are_shown_in_both_eras() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    for era in [Era::Legacy, Era::Modern] {
        let catalog = catalog_where(&provider, era, |catalog| !catalog.tools.items.is_empty()).await;
        assert_eq!(catalog.tools.items.len(), 28);
        assert_eq!(names(&catalog)[..3], ["announce", "ask", "ask_page"]);
        assert_eq!((catalog.resources.items.len(), catalog.prompts.items.len()), (1, 1));
        assert!(catalog.tools.items[0].raw.get().contains("123456789012345678901234567890"));
        assert!(catalog.capabilities.0.get("experimental").is_some());
        assert!(catalog.instructions.is_some());
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn params_and_results_pass_unchanged_except_id_and_progress_token() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    let params = "{\"name\":\"echo\",\n \"zz\":123456789012345678901234567890,\
                  \"arguments\":{\"b\":1.50,\n\"a\":[ ]},\
                  \"_meta\":{\"x\":1e2,\"progressToken\":\"t\",\"y\":{}}}";
    let reply = client.send(&provider, "tools/call", params).await;
    let raw = reply.outcome.as_ref().unwrap().get();
    assert!(raw.starts_with(
        r#"{"content":[],"big":123456789012345678901234567890,"kept": 1.000, "a":{"z":1,"b":[ ]},"line":"#
    ));
    let line = reply.result()["line"].as_str().unwrap().to_owned();
    let (head, tail) = line.split_once(r#""progressToken":"#).unwrap();
    assert!(head.ends_with(
        r#""zz":123456789012345678901234567890,"arguments":{"b":1.50, "a":[ ]},"_meta":{"x":1e2,"#
    ));
    assert!(tail.ends_with(r#","y":{}}}}"#) && !tail.starts_with("\"t\""), "{tail}");
    upstreams.stop().await;
}

#[tokio::test]
async fn progress_comes_before_the_result_under_the_clients_own_token() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    for client in [Client::legacy(), Client::modern()] {
        let reply = client.call_with_token(&provider, "progress", "9007199254740993").await;
        assert_eq!(reply.text(), "done");
        assert_eq!(reply.methods(), ["notifications/progress"; 3]);
        assert!(reply.frames.iter().all(|f| f["params"]["progressToken"] == 9_007_199_254_740_993_u64));
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn two_clients_with_the_same_token_get_their_own_progress() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let clients = [Client::legacy(), Client::legacy(), Client::legacy()];
    let calls = clients.iter().map(|client| client.call_with_token(&provider, "progress", "1"));
    for reply in futures_util::future::join_all(calls).await {
        let steps: Vec<_> = reply.frames.iter().map(|f| f["params"]["progress"].as_u64().unwrap()).collect();
        assert_eq!(steps, [0, 1, 2]);
        assert!(reply.frames.iter().all(|f| f["params"]["progressToken"] == 1));
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn an_error_of_the_upstream_passes_with_code_message_and_data() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let reply = Client::legacy().call(&provider, "fail", "{}").await;
    let error = reply.error();
    assert_eq!((error.code, &*error.message), (-32055, "I failed"));
    assert_eq!(error.data.as_ref().unwrap().get(), r#"{"why": 123456789012345678901234567890}"#);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_server_request_during_a_call_is_sent_to_the_client_and_answered() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy().responding(|server_request| {
        assert_eq!(server_request["method"], "elicitation/create");
        Some(json!({"result": {"action": "accept", "content": {"name": "Ada"}}}))
    });
    let reply = client.call(&provider, "ask", "{}").await;
    assert_eq!(reply.result()["answered"]["content"]["name"], "Ada");
    let told = client.call(&provider, "hello", "{}").await.result()["hello"]["capabilities"].clone();
    assert_eq!(told.get("roots"), None, "a shared child is not told of them: {told}");
    let refusing =
        Client::legacy().responding(|_| Some(json!({"error": {"code": -1, "message": "no", "data": 7}})));
    let reply = refusing.call(&provider, "ask", "{}").await;
    assert_eq!(reply.result()["refused"], json!({"code": -1, "message": "no", "data": 7}));
    upstreams.stop().await;
}

#[tokio::test]
async fn a_client_that_has_not_declared_it_is_never_asked() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let reply = Client::legacy_with("{}").call(&provider, "ask", "{}").await;
    assert_eq!(reply.result()["refused"]["code"], -32601);
    let reply = Client::legacy_with(r#"{"elicitation":{"form":{}}}"#).call(&provider, "ask_url", "{}").await;
    assert!(reply.result()["refused"]["message"].as_str().unwrap().contains(r#"{"elicitation":{"url":{}}}"#));
    assert!(reply.frames.is_empty());
    upstreams.stop().await;
}

#[tokio::test]
async fn with_two_calls_in_flight_a_shared_child_gets_an_error_for_its_server_request() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let (one, two) = (Client::legacy(), Client::legacy());
    let stop = CancellationToken::new();
    let hanging = one.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let asking = async {
        eventually("the first call runs", || upstreams.health()[0].in_flight == 1).await;
        let reply = two.call(&provider, "ask", "{}").await;
        stop.cancel();
        reply
    };
    let (_, reply) = tokio::join!(hanging, asking);
    let message = reply.result()["refused"]["message"].to_string();
    assert!(
        message.contains("2 requests or tasks are running") && message.contains("instances"),
        "{message}"
    );
    upstreams.stop().await;
}

#[tokio::test]
async fn with_its_own_child_a_session_can_be_asked_during_two_calls() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = Instances::Session;
    let (upstreams, provider) = start_one(options);
    let responding = |name: &'static str| {
        Client::legacy_with(r#"{"elicitation":{"form":{}}}"#)
            .responding(move |_| Some(json!({"result": {"action": "accept", "content": {"name": name}}})))
    };
    let (one, two) = (responding("one"), responding("two"));
    let (first, second) = tokio::join!(one.call(&provider, "ask", "{}"), two.call(&provider, "ask", "{}"));
    assert_eq!(first.result()["answered"]["content"]["name"], "one");
    assert_eq!(second.result()["answered"]["content"]["name"], "two");
    let hello = one.call(&provider, "hello", "{}").await.result();
    assert_eq!(hello["hello"]["clientInfo"], json!({"name": "tester", "version": "9"}));
    assert_eq!(hello["hello"]["capabilities"], json!({"elicitation": {"form": {}}}));
    let other = two.call(&provider, "hello", "{}").await.result();
    assert_ne!(hello["pid"], other["pid"]);
    let pid = hello["pid"].as_u64().unwrap();
    provider.session_ended(one.caller.session.as_ref().unwrap().key());
    eventually("the child of the ended session is gone", || !is_alive(pid)).await;
    assert!(is_alive(other["pid"].as_u64().unwrap()));
    upstreams.stop().await;
    assert!(!is_alive(other["pid"].as_u64().unwrap()));
}

#[tokio::test]
async fn a_session_with_its_own_child_gets_the_log_lines_about_its_subscription() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.instances = Instances::Session;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    client.send(&provider, "resources/subscribe", r#"{"uri":"fake://logged"}"#).await.result();
    let has_line = || {
        let pushed = client.session().pushed.lock().unwrap();
        pushed.iter().any(|message| message["params"]["data"] == "subscribed")
    };
    eventually("it has the line", has_line).await;
    upstreams.stop().await;
}

fn own_child_that_asks_for_roots() -> UpstreamOptions {
    let mut options = fake("up", &[]);
    options.upstream.args = vec![script("fake_state.py"), "up".to_owned()];
    options.upstream.instances = Instances::Session;
    options
}

#[tokio::test]
async fn a_child_of_one_session_has_the_roots_of_its_client_before_the_first_call() {
    clock::steady();
    let (upstreams, provider) = start_one(own_child_that_asks_for_roots());
    for client in [Client::legacy(), Client::modern()] {
        let client = client.responding(|server_request| {
            assert_eq!(server_request["method"], "roots/list");
            Some(json!({"result": {"roots": [{"uri": "file:///here"}]}}))
        });
        let calls = [client.call(&provider, "roots", "{}"), client.call(&provider, "roots", "{}")];
        for reply in futures_util::future::join_all(calls).await {
            assert!(reply.text().contains("file:///here"), "{}", reply.text());
        }
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn a_client_that_does_not_tell_its_roots_is_served_without_them() {
    let (upstreams, provider) = start_one(own_child_that_asks_for_roots());
    let reply = Client::legacy().call(&provider, "roots", "{}").await;
    assert_eq!(reply.text(), "not asked");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_cancelled_call_is_cancelled_at_the_child() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    let stop = CancellationToken::new();
    let hanging = client.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let cancelling = async {
        eventually("the call runs", || upstreams.health()[0].in_flight == 1).await;
        // A completed call shows that the child has read what was sent before.
        client.call(&provider, "echo", "{}").await.result();
        stop.cancel();
    };
    let (reply, ()) = tokio::join!(hanging, cancelling);
    assert!(reply.outcome.is_err());
    let lines = client.call(&provider, "lines", "{}").await.result()["lines"].to_string();
    assert!(lines.contains("notifications/cancelled"), "{lines}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_call_without_response_ends_with_one_error_in_time() {
    let mut options = fake("slow", &[]);
    options.upstream.timeout_ms = 300;
    let (upstreams, provider) = start_one(options);
    let reply = Client::legacy().call(&provider, "hang", "{}").await;
    assert_eq!(reply.error().code, -32603);
    let message = &reply.error().message;
    assert!(
        message.contains("\"slow\"") && message.contains("tools/call") && message.contains("300 ms"),
        "{message}"
    );
    upstreams.stop().await;
}

#[tokio::test]
async fn a_killed_child_costs_one_error_for_each_running_call_and_is_restarted() {
    let (upstreams, providers) = start(vec![fake("up", &[]), fake("other", &[])]);
    let client = Client::legacy();
    let pid = client.call(&providers[0], "pids", "{}").await.result()["pid"].as_u64().unwrap();
    let other = client.call(&providers[1], "pids", "{}").await.result()["pid"].as_u64().unwrap();
    let (reply, ()) = tokio::join!(client.call(&providers[0], "hang", "{}"), async {
        eventually("the call runs", || upstreams.health()[0].in_flight == 1).await;
        kill_9(pid);
    });
    assert_eq!(reply.error().code, -32603, "{reply:?}");
    eventually("the child is started again", || upstreams.health()[0].restarts >= 1).await;
    eventually("the upstream is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    let again = client.call(&providers[0], "pids", "{}").await.result()["pid"].as_u64().unwrap();
    assert_ne!(pid, again);
    assert_eq!(client.call(&providers[1], "pids", "{}").await.result()["pid"].as_u64().unwrap(), other);
    assert_eq!(upstreams.health()[1].restarts, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_child_that_does_not_start_is_tried_again_and_calls_fail_without_waiting() {
    let mut options = fake("bad", &["--refuse-start"]);
    options.restart_ms = (100, 60_000);
    let (upstreams, provider) = start_one(options);
    eventually("three starts failed", || upstreams.health()[0].restarts >= 3).await;
    eventually("it is down", || upstreams.health()[0].state == HealthState::Down).await;
    let reply = clock::stopped(Client::legacy().call(&provider, "echo", "{}")).await;
    let message = &reply.error().message;
    assert!(message.contains("\"bad\"") && !message.contains("I will not"), "{message}");
    let last_error = upstreams.health()[0].last_error.clone().unwrap();
    assert!(last_error.contains("exit status: 3") && !last_error.contains("I will not"), "{last_error}");
    upstreams.stop().await;
    assert_eq!(upstreams.health()[0].state, HealthState::Stopped);
}

#[tokio::test]
async fn a_program_that_is_not_there_is_named_but_its_arguments_and_environment_are_not() {
    let mut options = fake("none", &[]);
    options.upstream.command = Some("/nonexistent/server".into());
    options.upstream.args = vec!["--key=hunter2".into()];
    options.upstream.env.insert("KEY".into(), "hunter2".into());
    let (upstreams, provider) = start_one(options);
    let reply = Client::legacy().call(&provider, "echo", "{}").await;
    let message = &reply.error().message;
    assert!(message.contains("/nonexistent/server") && !message.contains("hunter2"), "{message}");
    assert!(!serde_json::to_string(&upstreams.health()).unwrap().contains("hunter2"));
    upstreams.stop().await;
}

#[tokio::test]
async fn a_missing_working_directory_is_named_instead_of_the_program() {
    let mut options = fake("lost", &[]);
    options.upstream.cwd = Some("/nonexistent/folder".into());
    let (upstreams, provider) = start_one(options);
    let reply = Client::legacy().call(&provider, "echo", "{}").await;
    let message = &reply.error().message;
    assert!(message.contains("working directory not found: /nonexistent/folder"), "{message}");
    upstreams.stop().await;
}

#[tokio::test]
async fn the_whole_process_group_has_ended_after_stop() {
    let (upstreams, provider) = start_one(fake("up", &["--grandchild"]));
    let pids = Client::legacy().call(&provider, "pids", "{}").await.result();
    let (pid, grandchild) = (pids["pid"].as_u64().unwrap(), pids["grandchild"].as_u64().unwrap());
    assert_eq!(pids["group"].as_u64().unwrap(), pid);
    assert!(is_alive(pid) && is_alive(grandchild));
    upstreams.stop().await;
    assert!(!is_alive(pid));
    eventually("the grandchild is gone", || !is_alive(grandchild)).await;
}

#[tokio::test]
async fn a_child_gets_its_environment_and_not_the_nodes_secrets() {
    let mut options = fake("up", &[]);
    options.upstream.env.insert("MINE".into(), "yes".into());
    options.upstream.cwd = Some("/".into());
    let (upstreams, provider) = start_one(options);
    let env = Client::legacy().call(&provider, "env", "{}").await.result();
    assert_eq!((&env["env"]["MINE"], &env["cwd"]), (&json!("yes"), &json!("/")));
    assert!(env["env"]["PATH"].is_string() && env["env"]["CARGO_MANIFEST_DIR"].is_null());
    upstreams.stop().await;
}

#[tokio::test]
async fn a_child_that_speaks_one_era_a_connection_gets_one_child_for_each() {
    let (upstreams, provider) = start_one(fake("up", &["--lock"]));
    let legacy = Client::legacy().call(&provider, "pids", "{}").await.result();
    let modern = Client::modern().call(&provider, "pids", "{}").await.result();
    assert_ne!(legacy["pid"], modern["pid"]);
    assert_eq!(upstreams.health()[0].eras, ["modern", "legacy"]);
    assert_eq!(upstreams.health()[0].pids.len(), 2);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_child_that_speaks_both_eras_on_one_connection_is_one_child() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let legacy = Client::legacy().call(&provider, "pids", "{}").await.result();
    let modern = Client::modern().call(&provider, "pids", "{}").await.result();
    assert_eq!((&legacy["pid"], upstreams.health()[0].pids.len()), (&modern["pid"], 1));
    upstreams.stop().await;
}

#[tokio::test]
async fn an_announced_change_is_read_and_forwarded_only_if_something_changed() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    for era in [Era::Legacy, Era::Modern] {
        catalog_where(&provider, era, |catalog| !catalog.tools.items.is_empty()).await;
    }
    let mut versions = Vec::new();
    for name in ["new", "newer"] {
        client.call(&provider, "announce", r#"{"list":"tools"}"#).await.result();
        client.call(&provider, "grow", &json!({ "name": name }).to_string()).await.result();
        for era in [Era::Legacy, Era::Modern] {
            let grown = |c: &erlmcp::mcp::Catalog| c.tools.items.iter().any(|i| &*i.key == name);
            versions.push(catalog_where(&provider, era, grown).await.tools.version);
        }
    }
    assert_eq!(versions, [2, 2, 3, 3]);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_resource_update_becomes_an_event_and_subscriptions_survive_a_restart() {
    let (upstreams, provider) = start_one(fake("up", &["--eras", "legacy"]));
    let client = Client::legacy();
    let mut events = provider.events();
    client.send(&provider, "resources/subscribe", r#"{"uri":"fake://a"}"#).await.result();
    client.call(&provider, "touch", r#"{"uri":"fake://a"}"#).await.result();
    assert_eq!(next_updated(&mut events).await, "fake://a");
    client.call(&provider, "die", "{}").await;
    eventually("it is started again", || upstreams.health()[0].restarts >= 1).await;
    eventually("it is ready", || upstreams.health()[0].state == HealthState::Ready).await;
    let mut told = false;
    while !told {
        let lines = client.call(&provider, "lines", "{}").await.result()["lines"].to_string();
        told = lines.contains("resources/subscribe");
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn log_messages_reach_the_running_call_according_to_its_level() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    assert_eq!(client.call(&provider, "log", "{}").await.frames.len(), 3);
    *client.session().level.lock().unwrap() = Some(LogLevel::Error);
    assert_eq!(client.call(&provider, "log", "{}").await.frames.len(), 1);
    let mut modern = Client::modern();
    assert_eq!(modern.call(&provider, "log", "{}").await.frames.len(), 0);
    modern.caller.log_level = Some(LogLevel::Info);
    assert_eq!(modern.call(&provider, "log", "{}").await.frames.len(), 2);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_denied_tool_is_not_listed_and_is_hidden_from_the_router() {
    let mut options = fake("up", &[]);
    options.upstream.deny = vec!["d*".into()];
    let (upstreams, provider) = start_one(options);
    let catalog = catalog_where(&provider, Era::Legacy, |catalog| !catalog.tools.items.is_empty()).await;
    assert!(!names(&catalog).iter().any(|name| name.starts_with('d')));
    assert!(
        provider.hides(erlmcp::mcp::ListKind::Tools, "die")
            && !provider.hides(erlmcp::mcp::ListKind::Tools, "echo")
    );
    upstreams.stop().await;
}

#[tokio::test]
async fn requests_above_the_limit_are_refused_at_once() {
    let mut options = fake("up", &[]);
    options.gateway.queue_requests_max = 1;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let stop = CancellationToken::new();
    let hanging = client.send_until(&provider, "tools/call", r#"{"name":"hang"}"#, stop.clone());
    let (_, reply) = tokio::join!(hanging, async {
        eventually("the call runs", || upstreams.health()[0].in_flight == 1).await;
        let reply = client.call(&provider, "echo", "{}").await;
        stop.cancel();
        reply
    });
    assert!(reply.error().message.contains("1 requests are already in flight"), "{reply:?}");
    client.call(&provider, "echo", "{}").await.result();
    upstreams.stop().await;
}

#[tokio::test]
async fn an_idle_child_is_ended_and_the_next_request_starts_it_again_without_an_error() {
    let mut options = fake("up", &[]);
    options.upstream.idle_s = 1;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    let pid = client.call(&provider, "pids", "{}").await.result()["pid"].as_u64().unwrap();
    eventually("it sleeps", || upstreams.health()[0].state == HealthState::Asleep).await;
    eventually("its child is gone", || !is_alive(pid)).await;
    let catalog = catalog_where(&provider, Era::Legacy, |_| true).await;
    assert_eq!(catalog.tools.items.len(), 28, "what it offered stays listed");
    let again = client.call(&provider, "pids", "{}").await.result()["pid"].as_u64().unwrap();
    assert_ne!(pid, again);
    assert_eq!((upstreams.health()[0].restarts, upstreams.health()[0].counts.failures), (0, 0));
    upstreams.stop().await;
}

#[tokio::test]
async fn a_child_that_is_subscribed_to_or_called_is_not_idle() {
    let mut options = fake("up", &["--eras", "legacy"]);
    options.upstream.idle_s = 1;
    let (upstreams, provider) = start_one(options);
    let client = Client::legacy();
    client.send(&provider, "resources/subscribe", r#"{"uri":"fake://a"}"#).await.result();
    let pid = client.call(&provider, "pids", "{}").await.result()["pid"].clone();
    client.call(&provider, "late", r#"{"s":0.6}"#).await.result();
    assert_eq!(client.call(&provider, "pids", "{}").await.result()["pid"], pid);
    client.unsubscribe();
    eventually("it sleeps", || upstreams.health()[0].state == HealthState::Asleep).await;
    upstreams.stop().await;
}

fn zombies_of_ours() -> usize {
    let me = std::process::id().to_string();
    let is_ours = |entry: &std::fs::DirEntry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
        fields.first() == Some(&"Z") && fields.get(1) == Some(&me.as_str())
    };
    std::fs::read_dir("/proc").unwrap().flatten().filter(is_ours).count()
}

#[tokio::test]
async fn children_that_failed_leave_no_zombies() {
    if has_run_alone("stdio::children_that_failed_leave_no_zombies") {
        return;
    }
    let (upstreams, _) = start_one(fake("bad", &["--refuse-start"]));
    eventually("four starts failed", || upstreams.health()[0].restarts >= 4).await;
    upstreams.stop().await;
    eventually("all are reaped", || zombies_of_ours() == 0).await;
}
