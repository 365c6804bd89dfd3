//! Responses and refusals as common servers write them.

use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::StatusCode;
use axum::response::IntoResponse;
use erlmcp::mcp::Era;
use serde_json::{Value, json};

use crate::quirky::{GONE, Quirk, a_call_works, at, compressed, quirky, typed, with_quirk};
use crate::support::{Client, eventually, start_one};

#[tokio::test]
async fn a_lost_session_is_replaced_however_the_upstream_reports_it() {
    for lost in [
        (StatusCode::NOT_FOUND, ""),
        (StatusCode::BAD_REQUEST, "Bad Request: No valid session ID provided"),
        (StatusCode::BAD_REQUEST, "Invalid session ID"),
        (StatusCode::UNAUTHORIZED, "Session expired"),
        (
            StatusCode::BAD_REQUEST,
            r#"{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"No valid Session ID provided"}}"#,
        ),
    ] {
        let server = quirky(|_, _, _| None, lost).await;
        let (upstreams, provider) = start_one(at(&server));
        let client = Client::legacy();
        assert_eq!(client.call(&provider, "echo", "{}").await.text(), "ok");
        server.sessions.lock().unwrap().clear();
        server.sessions.lock().unwrap().extend(["other".to_owned(), "sessions".to_owned()]);
        assert_eq!(client.call(&provider, "echo", "{}").await.text(), "ok", "{lost:?}");
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_refused_call_runs_once_and_the_client_reads_the_refusal() {
    static SEEN: AtomicUsize = AtomicUsize::new(0);
    let quirk: Quirk = |_, request, response| {
        (request["method"] == "tools/call").then(|| {
            SEEN.fetch_add(1, Ordering::Relaxed);
            let status = StatusCode::from_str(request["params"]["arguments"]["status"].as_str().unwrap());
            let error = json!({"code": -32000, "message": "this session has paid already"});
            let refusal = json!({"jsonrpc": "2.0", "id": response["id"], "error": error});
            (status.unwrap(), refusal.to_string()).into_response()
        })
    };
    let server = quirky(quirk, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    let client = Client::legacy();
    for (calls, status) in (1..).zip(["409", "404", "400"]) {
        let reply = client.call(&provider, "echo", &json!({ "status": status }).to_string()).await;
        assert_eq!(reply.outcome.unwrap_err().message, "this session has paid already", "{status}");
        assert_eq!(SEEN.load(Ordering::Relaxed), calls, "{status}");
    }
    upstreams.stop().await;
}

#[tokio::test]
async fn an_upstream_that_knows_only_post_keeps_its_sessions() {
    static SEEN: AtomicUsize = AtomicUsize::new(0);
    let quirk: Quirk = |_, request, _| {
        request.is_null().then(|| {
            SEEN.fetch_add(1, Ordering::Relaxed);
            (StatusCode::NOT_FOUND, "no such session or page").into_response()
        })
    };
    let server = quirky(quirk, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    let client = Client::legacy();
    client.call(&provider, "echo", "{}").await.text();
    let sessions = || server.sessions.lock().unwrap().len();
    let before = sessions();
    eventually("each session asks for its stream", || SEEN.load(Ordering::Relaxed) >= before).await;
    for _ in 0..10 {
        client.call(&provider, "echo", "{}").await.text();
    }
    assert_eq!(sessions(), before);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_client_learns_when_to_try_again() {
    let quirk: Quirk = |_, request, _| {
        let busy = || (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "7")], "60 calls\n  a minute");
        (request["method"] == "tools/call").then(|| busy().into_response())
    };
    let server = quirky(quirk, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    let error = Client::legacy().call(&provider, "echo", "{}").await.outcome.unwrap_err();
    let says = "HTTP 429 Too Many Requests: 60 calls a minute; try again in 7 s";
    assert!(error.message.ends_with(says), "{error}");
    assert_eq!(error.data.unwrap().get(), r#"{"mayHaveRun":false,"retryAfterMs":7000,"upstream":"web"}"#);
    upstreams.stop().await;
}

#[tokio::test]
async fn events_that_are_no_messages_do_not_end_a_call() {
    a_call_works(|_, _, response| {
        let text = format!("event: ping\ndata: {{}}\n\ndata: ok\n\nevent: message\ndata: {response}\n\n");
        typed("text/event-stream", text)
    })
    .await;
}

#[tokio::test]
async fn media_types_compare_without_case_and_any_success_is_a_response() {
    a_call_works(|_, _, response| typed("Text/Event-Stream; Charset=UTF-8", format!("data: {response}\n\n")))
        .await;
    a_call_works(|_, _, response| {
        let head = [("content-type", "Application/JSON")];
        Some((StatusCode::CREATED, head, response.to_string()).into_response())
    })
    .await;
}

#[tokio::test]
async fn a_response_may_have_a_text_as_id_a_byte_order_mark_or_be_a_batch_of_one() {
    a_call_works(|_, request, response| {
        let mut response = response.clone();
        response["id"] = request["id"].to_string().into();
        typed("application/json", format!("\u{feff}{response}"))
    })
    .await;
    a_call_works(|_, _, response| typed("application/json", format!("[{response}]"))).await;
    for quirk in ["text-ids", "float-ids", "batches", "byte-order-mark"] {
        let (upstreams, provider) = start_one(with_quirk(quirk));
        Client::legacy().call(&provider, "echo", "{}").await.result();
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn a_redirect_within_the_origin_is_followed_and_another_names_its_target() {
    a_call_works(|uri, _, _| match uri.path() {
        "/mcp" => Some((StatusCode::TEMPORARY_REDIRECT, [("location", "/mcp/")]).into_response()),
        _ => None,
    })
    .await;
    let server = quirky(
        |_, _, _| {
            let to = [("location", "https://other.example/mcp")];
            Some((StatusCode::PERMANENT_REDIRECT, to).into_response())
        },
        GONE,
    )
    .await;
    let (upstreams, provider) = start_one(at(&server));
    let reply = Client::legacy().call(&provider, "echo", "{}").await;
    assert!(reply.error().message.contains("https://other.example/mcp"), "{reply:?}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_result_that_is_too_long_names_the_key_that_bounds_it() {
    for quirk in [
        (|_, request, response| {
            let text = response.to_string() + &" ".repeat(5_000);
            (request["method"] == "tools/call").then(|| typed("application/json", text)).flatten()
        }) as Quirk,
        |_, request, response| {
            let text = format!("data: {response}{}\n\n", " ".repeat(5_000));
            (request["method"] == "tools/call").then(|| typed("text/event-stream", text)).flatten()
        },
    ] {
        let server = quirky(quirk, GONE).await;
        let mut options = at(&server);
        options.gateway.message_bytes_max = 4_096;
        let (upstreams, provider) = start_one(options);
        let reply = Client::legacy().call(&provider, "echo", "{}").await;
        let message = &reply.error().message;
        assert!(message.contains("longer than 4096 bytes (gateway.message_bytes_max)"), "{message}");
        upstreams.stop().await;
    }
}

#[tokio::test]
async fn sessions_work_behind_a_balancer_that_finds_them_by_cookies() {
    let server = quirky(|_, _, _| None, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    let clients = [Client::legacy(), Client::legacy()];
    for client in clients.iter().chain(&clients) {
        client.call(&provider, "echo", "{}").await.text();
    }
    assert_eq!(server.sessions.lock().unwrap().len(), 3, "the node's own, and one for each client");
    upstreams.stop().await;
}

#[tokio::test]
async fn compressed_responses_are_read_and_an_unknown_compression_is_named() {
    a_call_works(|_, _, response| compressed("gzip", response, "application/json")).await;
    a_call_works(|_, _, response| compressed("deflate", response, "text/event-stream")).await;
    a_call_works(|_, _, response| compressed("br", response, "text/event-stream")).await;
    let quirk: Quirk = |_, request, response| {
        (request["method"] == "tools/call")
            .then(|| compressed("zstd", response, "application/json"))
            .flatten()
    };
    let server = quirky(quirk, GONE).await;
    let (upstreams, provider) = start_one(at(&server));
    let reply = Client::legacy().call(&provider, "echo", "{}").await;
    assert!(reply.error().message.contains("compressed as \"zstd\""), "{reply:?}");
    upstreams.stop().await;
}

#[tokio::test]
async fn json_as_python_and_php_write_it_is_read() {
    let (upstreams, provider) = start_one(with_quirk("nan"));
    assert_eq!(Client::legacy().call(&provider, "echo", "{}").await.result()["mean"], Value::Null);
    let tool = &provider.catalog(Era::Legacy).borrow().tools.items[0].raw.get().to_owned();
    assert!(tool.contains(r#""maximum": null"#), "{tool}");
    assert_eq!(upstreams.health()[0].restarts, 0);
    upstreams.stop().await;
    let (upstreams, provider) = start_one(with_quirk("php"));
    assert_eq!(Client::legacy().call(&provider, "echo", "{}").await.result()["_meta"], json!({}));
    let tool = &provider.catalog(Era::Legacy).borrow().tools.items[0].raw.get().to_owned();
    assert!(tool.contains(r#""filter":{"type":"object","properties":{}}"#), "{tool}");
    upstreams.stop().await;
}

#[tokio::test]
async fn an_error_without_an_id_answers_the_only_call_that_runs() {
    let (upstreams, provider) = start_one(with_quirk("null-errors"));
    let reply = Client::legacy().call(&provider, "echo", "{}").await;
    assert_eq!(reply.error().message, "what was that?");
    upstreams.stop().await;
}
