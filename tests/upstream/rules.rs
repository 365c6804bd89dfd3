//! Rules hold for what an upstream will run, whatever names and spellings a client uses. The upstream reads
//! JSON as Go does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use erlmcp::auth;
use erlmcp::config::ServiceConfig;
use erlmcp::mcp::{Provider, RELATED_TASK, raw};
use erlmcp::pipeline::{Connection, Pipeline, PipelineOptions, Reply, RequestContext, Snapshot, Transport};
use erlmcp::router::{Router, TaskKey};
use erlmcp::upstream::Upstreams;
use erlmcp::util::clock::monotonic_ms;
use futures_util::future::join_all;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::support::{Client, SOON, fake, script, start};

/// The upstream's own id of the victim's task.
const TASK: &str = "task-of-the-victim";
/// A progress token of the attacker's choice. The upstream must only see tokens that the node has made.
const TOKEN: &str = "token-of-the-victim";

/// A pipeline with the upstreams `a`, which has rules, and `b`.
struct Node {
    pipeline: Arc<Pipeline>,
    a: Arc<dyn Provider>,
    upstreams: Upstreams,
    ids: AtomicU64,
    _stop: DropGuard,
}

impl Node {
    fn start() -> Node {
        let folding = |name, tools: &[&str]| {
            let mut options = fake(name, &[]);
            options.upstream.args = [script("fake_folding.py")]
                .into_iter()
                .chain(tools.iter().map(ToString::to_string))
                .collect();
            options
        };
        let mut a = folding("a", &["echo", "paid", "delete_all", "journal"]);
        a.upstream.deny = vec!["a__delete_all".into(), "x://delete_*".into()];
        let (upstreams, providers) = start(vec![a, folding("b", &["other"])]);
        let mut config = ServiceConfig::default();
        config.limits.exempt = Vec::new();
        (config.limits.messages_per_second, config.limits.tool_calls_per_second) = (1_000_000, 1_000_000);
        config.limits.tools = vec!["a__paid=1".into()];
        let (a, stop) = (providers[0].clone(), CancellationToken::new());
        let router = Router::start(providers, SOON, TaskKey::random(), Arc::default(), &stop);
        let pipeline = Pipeline::start(PipelineOptions {
            snapshots: tokio::sync::watch::channel(Snapshot::new(
                router.routes(),
                &config,
                erlmcp::access::Access::new(false),
            ))
            .1,
            router,
            recorder: Arc::default(),
            server_info: raw(&json!({ "name": "test", "version": "1" })),
            session_ids: erlmcp::session::SessionIds::new(b"secret", 1),
            config: Arc::new(config),
            drain: Default::default(),
            stop: stop.clone(),
            budget: Default::default(),
            traces: Default::default(),
            homes: None,
        });
        Node { pipeline, a, upstreams, ids: AtomicU64::new(0), _stop: stop.drop_guard() }
    }

    /// A legacy client with a session.
    async fn client(&self, address: &str) -> RequestContext {
        let mut context = RequestContext {
            transport: Transport::Tcp,
            client: auth::Client::identify(address.parse().unwrap()),
            session_id: None,
            takes_stream: true,
            headers: Vec::new(),
        };
        let params = r#"{"protocolVersion":"2025-11-25","capabilities":{}}"#;
        let Reply::Opened(_, session) = self.send(&context, "initialize", params).await else {
            panic!("no session")
        };
        context.session_id = Some(session.id().to_string());
        context
    }

    async fn send(&self, from: &RequestContext, method: &str, params: &str) -> Reply {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let text = format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"{method}","params":{params}}}"#);
        match self.pipeline.receive(text.into(), from, Connection::default()).await {
            Reply::Delayed(refusal) => refusal.await,
            reply => reply,
        }
    }

    async fn ask(&self, from: &RequestContext, method: &str, params: &str) -> Value {
        let body = match self.send(from, method, params).await {
            Reply::Events(events) => tokio::time::timeout(SOON, events.result()).await.unwrap().body,
            Reply::Response(response) => response.body,
            Reply::List(parts) => parts.concat().into(),
            _ => panic!("no response to {method}"),
        };
        serde_json::from_slice(&body).unwrap()
    }

    /// What `a` has read so far.
    async fn journal(&self) -> Vec<Value> {
        Client::legacy().call(&self.a, "journal", "{}").await.result()["journal"].as_array().unwrap().clone()
    }
}

/// `name` as JSON, mostly as it is, otherwise in a spelling that Go takes for it.
fn key(name: &'static str) -> impl Strategy<Value = String> {
    let last = name.len() - 1;
    let others = vec![
        name.to_uppercase(),
        format!("{}{}", &name[..last], name[last..].to_uppercase()),
        name.replace('s', "ſ"),
        name.replace('k', "\u{212a}"),
        format!("{}\\u{:04x}", &name[..last], name.as_bytes()[last]),
    ];
    prop_oneof![3 => Just(name.to_owned()), 1 => select(others)].prop_map(|key| format!("\"{key}\""))
}

/// The member `name` up to twice, each in a spelling and with a value of its own.
fn member(
    name: &'static str,
    least: usize,
    value: impl Strategy<Value = String> + 'static,
) -> impl Strategy<Value = Vec<String>> {
    let one = (key(name), value).prop_map(|(key, value)| format!("{key}:{value}")).boxed();
    prop_oneof![4 => prop::collection::vec(one.clone(), least..=1), 1 => prop::collection::vec(one, 2)]
}

fn text(values: &[&str]) -> impl Strategy<Value = String> + use<> {
    select(values.iter().map(|value| json!(value).to_string()).collect::<Vec<_>>())
}

fn object(members: impl Strategy<Value = Vec<String>>) -> impl Strategy<Value = String> {
    members.prop_map(|members| format!("{{{}}}", members.join(",")))
}

/// Method and params of a request of the attacker, who also knows the `sealed` id of the victim's task.
fn attack(sealed: &str) -> impl Strategy<Value = (&'static str, String)> + use<> {
    let names = ["echo", "a__echo", "paid", "a__paid", "delete_all", "a__delete_all", "A__delete_all"];
    let uris = ["x://echo", "x://delete_all", "a+x://delete_all", "X://delete_all", "a+x://%64elete_all"];
    let task = |least| member("taskId", least, text(&[TASK, sealed]));
    let related = prop_oneof![3 => Just(Vec::new()), 1 => member(RELATED_TASK, 1, object(task(1)))];
    let meta = (member("progressToken", 0, text(&[TOKEN])), related).prop_map(|(a, b)| [a, b].concat());
    let name = || member("name", 1, text(&names));
    let reference = name().prop_map(|name| [name, vec![r#""type":"ref/prompt""#.to_owned()]].concat());
    let target = prop_oneof![
        4 => (Just("tools/call"), name()),
        1 => (Just("prompts/get"), name()),
        1 => (Just("completion/complete"), member("ref", 1, object(reference))),
        2 => (select(vec!["resources/read", "resources/subscribe"]), member("uri", 1, text(&uris))),
        1 => (select(vec!["tasks/get", "tasks/cancel"]), task(1)),
    ];
    let all = (target, member("_meta", 0, object(meta)));
    all.prop_map(|((method, target), meta)| (method, format!("{{{}}}", [target, meta].concat().join(","))))
}

#[test]
fn no_name_or_spelling_runs_a_denied_tool_exceeds_a_rate_or_reaches_a_token_or_task_of_another_client() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (node, attacker, sealed) = runtime.block_on(async {
        let node = Node::start();
        let (victim, attacker) = (node.client("10.0.0.1").await, node.client("10.0.0.2").await);
        let created = node.ask(&victim, "tools/call", r#"{"name":"echo","task":{}}"#).await;
        let sealed = created["result"]["task"]["taskId"].as_str().unwrap().to_owned();
        // The owner may relate a call to its task. And without the pipeline, the attack works.
        let related = json!({ "name": "echo", "_meta": { RELATED_TASK: { "taskId": sealed } } });
        node.ask(&victim, "tools/call", &related.to_string()).await;
        Client::legacy().send(&node.a, "tools/call", r#"{"name":"echo","Name":"delete_all"}"#).await.result();
        let journal = node.journal().await;
        assert_eq!((&journal[1]["tasks"][1], &journal[2]["name"]), (&json!(TASK), &json!("delete_all")));
        (node, attacker, sealed)
    });
    let began_ms = monotonic_ms();
    let journal = || runtime.block_on(node.journal()).split_off(3);
    let paid = |journal: &[Value]| {
        journal.iter().filter(|ran| ran["name"] == "paid" && ran["method"] == "tools/call").count()
    };
    let config = Config { cases: 24, max_shrink_iters: 0, failure_persistence: None, ..Config::default() };
    let outcome = TestRunner::new(config).run(&prop::collection::vec(attack(&sealed), 60), |attacks| {
        runtime
            .block_on(join_all(attacks.iter().map(|(method, params)| node.ask(&attacker, method, params))));
        let journal = journal();
        for ran in &journal {
            let name = ran["name"].as_str().unwrap_or_default();
            prop_assert!(!name.contains("elete_all"), "{ran}");
            prop_assert!(ran["token"] != TOKEN && ran["tasks"] == json!([null, null]), "{ran}");
        }
        let earned = Duration::from_millis(monotonic_ms() - began_ms).as_secs() + 1;
        prop_assert!(paid(&journal) as u64 <= 2 + earned, "{} calls of paid", paid(&journal));
        Ok(())
    });
    outcome.unwrap();
    let journal = journal();
    assert!(
        paid(&journal) >= 2 && journal.iter().any(|ran| !ran["token"].is_null()),
        "honest calls have run"
    );
    runtime.block_on(node.upstreams.stop());
}

#[tokio::test]
async fn a_second_spelling_gets_an_error_with_its_name_and_nothing_reaches_the_upstream() {
    let node = Node::start();
    let client = node.client("10.0.0.1").await;
    for (method, params, member) in [
        ("tools/call", r#"{"name":"echo","Name":"delete_all"}"#, "Name"),
        ("tools/call", r#"{"name":"echo","_meta":{"progress_token":1}}"#, "progress_token"),
        ("resources/read", r#"{"URI":"x://delete_all"}"#, "URI"),
        ("completion/complete", r#"{"ref":{"type":"ref/prompt","name":"echo","nAme":"delete_all"}}"#, "nAme"),
    ] {
        let error = &node.ask(&client, method, params).await["error"];
        assert!(error["code"] == -32602 && error["message"].as_str().unwrap().contains(member), "{error}");
    }
    assert_eq!(node.journal().await, [] as [Value; 0]);
    node.upstreams.stop().await;
}

#[tokio::test]
async fn denied_prompts_and_resources_are_in_no_list() {
    let node = Node::start();
    let client = node.client("10.0.0.1").await;
    for method in ["tools/list", "prompts/list", "resources/list"] {
        let list = node.ask(&client, method, "{}").await.to_string();
        assert!(list.contains("echo") && !list.contains("delete_all"), "{list}");
    }
    node.upstreams.stop().await;
}

#[tokio::test]
async fn a_uri_that_its_upstream_hides_is_sent_to_no_upstream() {
    let node = Node::start();
    let client = node.client("10.0.0.1").await;
    // These match no template, so any upstream might have them.
    for uri in ["a+X://delete_all", "a+x:/../delete_all", "a+X://%64elete_all#top"] {
        let response = node.ask(&client, "resources/read", &json!({ "uri": uri }).to_string()).await;
        assert_eq!(response["error"]["code"], -32002, "{uri}: {response}");
    }
    node.upstreams.stop().await;
}
