//! Every method there and back: a provider sees only its own names, a client only names that lead back.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use super::{Router, TaskKey};
use crate::mcp::{
    Caller, Catalog, ClientCapabilities, Era, Event, Item, LEGACY_LATEST, List, ListKind, METHOD_NAMES,
    MODERN_LATEST, Message, Method, Names, Notification, Provider, RELATED_TASK, RawObject, Request,
    Responder, Routing, Served, ServerCapabilities, Version, parse, raw,
};

/// Every name of the provider contains it, and nothing else does.
const OWN: &str = "mine";

/// Responds with its own names in every place in which a message may have one, and remembers what it was
/// told.
struct NameDropper {
    told: Mutex<Vec<String>>,
    names: Mutex<Option<Arc<dyn Names>>>,
    events: broadcast::Sender<Event>,
}

/// A message with names of resources in every place that the protocol has for them.
fn with_resources() -> Value {
    let link = json!({"type": "resource_link", "uri": "mine://1", "name": "n"});
    let embedded = json!({"type": "resource", "resource": {"uri": "mine://2", "text": "t"}});
    let of_tool = json!({"type": "tool_result", "toolUseId": "u", "content": [link, embedded]});
    json!({
        "content": [link, embedded],
        "contents": [{"uri": "mine://3", "text": "t"}],
        "messages": [{"role": "user", "content": embedded}, {"role": "user", "content": [of_tool]}],
        "resources": [{"uri": "mine://4", "name": "n"}],
    })
}

/// Such a message as the task `mine-task`, or as one of its results.
fn with_task(is_task: bool) -> Value {
    let mut message = with_resources();
    message["_meta"] = json!({RELATED_TASK: {"taskId": "mine-task"}});
    if is_task {
        message["result"] = message.clone();
        message["taskId"] = json!("mine-task");
    }
    message
}

/// Such a message as the result of a call that creates the task `mine-task`.
fn created(era: Era) -> Value {
    let mut result = with_task(era == Era::Modern);
    match era {
        Era::Legacy => result["task"] = json!({"taskId": "mine-task"}),
        Era::Modern => result["resultType"] = json!("task"),
    }
    result
}

impl Provider for NameDropper {
    fn name(&self) -> &str {
        "up"
    }
    fn prefix(&self) -> Option<&str> {
        Some("up")
    }
    fn catalog(&self, _: Era) -> watch::Receiver<Arc<Catalog>> {
        let capabilities = json!({"tasks": {}, "resources": {}, "completions": {}, "extensions": {"io.modelcontextprotocol/tasks": {}}});
        let capabilities = ServerCapabilities(RawObject::parse(&capabilities.to_string()).unwrap());
        let mut catalog = Catalog { capabilities, ..Catalog::default() };
        for (kind, upstream_name) in
            ListKind::ALL.into_iter().zip(["mine", "mine", "mine://1", "mine://{id}"])
        {
            let item = Item::read(kind, &raw(&json!({kind.key(): upstream_name}))).unwrap();
            *catalog.list_mut(kind) = List { version: 1, items: vec![item] };
        }
        watch::channel(Arc::new(catalog)).1
    }
    fn learn_names(&self, names: Arc<dyn Names>) {
        *self.names.lock().unwrap() = Some(names);
    }
    fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }
    fn serve<'a>(&'a self, request: &'a Request, caller: &'a Caller, _: &'a Responder) -> Served<'a> {
        self.told.lock().unwrap().push(request.params.to_raw().get().to_owned());
        let response = match &request.method {
            Method::ToolsCall => created(caller.era()),
            Method::TasksResult => with_task(false),
            method => with_task(method.is_about_task()),
        };
        Box::pin(async move { Ok(raw(&response)) })
    }
    fn notify(&self, _: &Notification, _: &Caller) {}
    fn session_ended(&self, _: &str) {}
}

fn caller(version: Version) -> Caller {
    let declared = json!({"extensions": {"io.modelcontextprotocol/tasks": {}}});
    Caller {
        version,
        principal: "alice".into(),
        address: std::net::Ipv4Addr::LOCALHOST.into(),
        capabilities: Arc::new(ClientCapabilities::read(&raw(&declared)).unwrap()),
        client_info: None,
        log_level: None,
        session: None,
    }
}

/// Requires that a client finds none of the provider's own names in `text`, but names that lead back to it.
fn assert_exposed(what: &str, text: &str) {
    let rest = text.replace("up+mine://", "");
    assert!(!rest.contains(OWN), "{what} shows a name of the upstream itself: {text}");
    assert_ne!(rest, text, "{what} names nothing");
}

async fn call(router: &Router, caller: &Caller, method: &str, params: &Value) -> String {
    let text = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).to_string();
    let Ok(Message::Request(request)) = parse(text.to_owned()) else { panic!("no request: {text}") };
    let (responder, _frames) = Responder::new(None, CancellationToken::new());
    let response = router
        .routes()
        .resolve(&crate::access::Rights::ALL, caller.era(), Some(&request))
        .serve(&request, caller, &responder)
        .await;
    response.unwrap_or_else(|error| panic!("{method} {params}: {error}")).get().to_owned()
}

/// The params of each request of `method` that names something, as a client writes them.
fn params_of(method: &Method, task: &str) -> Vec<Value> {
    match method.routing() {
        Routing::Name(_) => vec![json!({"name": "up__mine"})],
        Routing::Uri => vec![json!({"uri": "up+mine://1"}), json!({"uri": "up+mine://unlisted"})],
        Routing::Reference => vec![
            json!({"ref": {"type": "ref/prompt", "name": "up__mine"}}),
            json!({"ref": {"type": "ref/resource", "uri": "up+mine://{id}"}}),
        ],
        // A list of tasks is made of those that the client created.
        Routing::Task if *method != Method::TasksList => vec![json!({"taskId": task})],
        Routing::Task | Routing::List(_) | Routing::All | Routing::Edge => vec![],
    }
}

#[tokio::test]
async fn providers_get_their_own_names_and_clients_get_names_that_lead_back() {
    let up = Arc::new(NameDropper {
        told: Mutex::default(),
        names: Mutex::default(),
        events: broadcast::channel(8).0,
    });
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let key = TaskKey::derive(b"cluster");
    let router = Router::start(vec![up.clone()], std::time::Duration::ZERO, key, Arc::default(), &stop);
    let names = up.names.lock().unwrap().clone().unwrap();
    for caller in [LEGACY_LATEST, MODERN_LATEST].map(caller) {
        let called = call(&router, &caller, "tools/call", &json!({"name": "up__mine"})).await;
        let called = RawObject::parse(&called).unwrap();
        let task =
            crate::mcp::created_task(&called).and_then(|task| task.text("taskId").map(String::from)).unwrap();
        for method in METHOD_NAMES.iter().copied().map(Method::from) {
            let routed = if method.is_in(caller.era()) { params_of(&method, &task) } else { vec![] };
            for params in routed {
                assert_exposed(&method, &call(&router, &caller, &method, &params).await);
                let told = up.told.lock().unwrap().pop().unwrap();
                assert!(told.contains(OWN) && !told.contains("up") && !told.contains(&*task), "{told}");
            }
            if !method.is_in(Era::Legacy) && !method.is_in(Era::Modern) {
                let mut upstream_name = with_task(method.tells_of_task());
                if method == Method::ResourceUpdated {
                    upstream_name["uri"] = json!("mine://1");
                }
                let upstream_name = RawObject::parse(&upstream_name.to_string()).unwrap();
                assert_exposed(&method, names.expose(&caller, &method, upstream_name).to_raw().get());
            }
        }
        let heard = router.routes().task_params(
            &caller,
            &router.routes().task(&caller, &task).unwrap(),
            &raw(&with_task(true)),
        );
        assert_exposed("an event of a task", heard.to_raw().get());
    }
}
