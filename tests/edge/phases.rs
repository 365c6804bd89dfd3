//! Every message passes the phases `authorize` and `record` exactly once: each method of the table, in both
//! eras, over all transports, alone and in a batch.

use std::borrow::Cow;

use erlmcp::auth;
use erlmcp::mcp::{Era, METHOD_NAMES, Method, raw};
use erlmcp::pipeline::{self, Action, Entry, Forwarded, Reply, RequestContext};
use erlmcp::telemetry::metrics::Metric;
use serde_json::{Value, json};

use crate::fake::until;
use crate::server::Server;
use crate::transports::{ALL, Age, Client};

/// Messages that `record` has begun, that `authorize` has passed, and that `record` has ended with a response
/// or a refusal.
fn counts(server: &Server) -> [u64; 3] {
    let ended = server.total(Metric::MessagesSent) + server.total(Metric::MessagesRefused);
    [server.total(Metric::MessagesReceived), server.total(Metric::MessagesAuthorized), ended]
}

/// A message with all members that any method needs.
fn message(method: &Method, era: Era) -> Value {
    let mut params = json!({ "name": "echo", "uri": "test://one", "level": "info", "taskId": "t", "requestId": 99,
        "ref": { "type": "ref/prompt", "name": "p" }, "notifications": {}, "protocolVersion": "2025-11-25" });
    if era == Era::Modern {
        params["_meta"] = json!({ "io.modelcontextprotocol/protocolVersion": "2026-07-28",
            "io.modelcontextprotocol/clientCapabilities": {} });
    }
    let mut message = json!({ "jsonrpc": "2.0", "method": method.as_str(), "params": params });
    if !method.is_notification() {
        message["id"] = json!("x");
    }
    message
}

/// The methods of the table that a client of `era` may send, and one that is not in it.
fn methods(era: Era) -> impl Iterator<Item = Method> {
    let all = METHOD_NAMES.iter().chain(&["of/tomorrow"]).map(|name| Method::from(*name));
    all.filter(move |method| method.is_in(era) || method.is_notification())
}

#[tokio::test]
async fn every_method_is_authorized_and_recorded_once_in_each_era_and_transport_alone_and_in_a_batch() {
    // Only revision 2025-03-26 has batches.
    let forms = [
        (Era::Legacy, Age::Legacy, false),
        (Era::Legacy, Age::Legacy, true),
        (Era::Modern, Age::Modern, false),
    ];
    for (transport, (era, age, is_batch)) in
        ALL.into_iter().flat_map(|transport| forms.map(|form| (transport, form)))
    {
        let server = Server::start().await;
        let mut expected = [0; 3];
        for method in methods(era).filter(|method| !is_batch || *method != Method::Initialize) {
            let case = format!("{method}, {era:?}, {transport:?}, batch: {is_batch}");
            let mut client = Client::without_session(&server, transport, age);
            if era == Era::Legacy && method != Method::Initialize {
                client.initialize("2025-03-26").await;
                expected = expected.map(|count| count + 1);
            }
            let (message, copies) = (message(&method, era), 1 + u64::from(is_batch));
            let mut second = message.clone();
            second.get_mut("id").into_iter().for_each(|id| *id = json!("y"));
            client.write(if is_batch { json!([message, second]) } else { message });
            let responses = if method.is_notification() { 0 } else { copies };
            if responses > 0 {
                client.next().await;
            }
            expected = [expected[0] + copies, expected[1] + copies, expected[2] + responses];
            until(&case, || server.total(Metric::MessagesReceived) >= expected[0]).await;
            assert_eq!(counts(&server), expected, "{case}");
        }
    }
}

#[tokio::test]
async fn a_forwarded_call_is_authorized_and_recorded_at_its_home_but_not_counted_as_received_again() {
    let server = Server::start().await;
    let context = RequestContext {
        transport: pipeline::Transport::Tcp,
        client: auth::Client { principal: "ada".into(), address: [10, 0, 0, 1].into() },
        session_id: None,
        takes_stream: true,
        headers: Vec::new(),
    };
    let context: RequestContext = serde_json::from_str(raw(&context).get()).unwrap();
    assert_eq!(context.client.principal, "ada".into());
    let call = raw(&message(&Method::ToolsCall, Era::Modern)).into_bytes();
    let forwarded =
        Forwarded { context: Cow::Owned(context), action: Action::Message(Entry::default()), claim: None };
    let (reply, _) = server.edge.pipeline().serve_forwarded(&forwarded, call).await.unwrap();
    let Reply::Events(events) = reply else { panic!("it is no call") };
    assert_eq!(
        (events.result().await.error_code, server.fake.served(), counts(&server)),
        (None, 1, [0, 1, 1])
    );
}
