//! Calls at an upstream that fails in every way at random: each runs once, and its client learns what
//! happened.
//!
//! `ERLMCP_FIELD_CYCLES=10000` makes more calls, `ERLMCP_SEED` repeats a run.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::field::cycles;
use crate::quirky::{GONE, Quirk, at, compressed, quirky, typed};
use crate::support::{Client, Reply, start_one};

/// Times that each call has run, and those that were refused because the session was lost.
static RUNS: Mutex<Option<HashMap<u64, u32>>> = Mutex::new(None);

fn runs(call: u64, more: u32) -> u32 {
    let mut runs = RUNS.lock().unwrap();
    let runs = runs.get_or_insert_default().entry(call).or_default();
    *runs += more;
    *runs
}

/// Ways in which the upstream answers a call, which names one of them.
const WAYS: u64 = 13;

fn serve(request: &Value, response: &Value) -> Option<Response> {
    if request["method"] != "tools/call" {
        return None;
    }
    let arguments = &request["params"]["arguments"];
    let (way, call) = (arguments["way"].as_u64().unwrap(), arguments["call"].as_u64().unwrap());
    let status = |status: u16, text: &str| {
        Some((StatusCode::from_u16(status).unwrap(), text.to_owned()).into_response())
    };
    // Neither has looked at the call.
    if way == 0 {
        return status(429, "slow down");
    }
    if way == 1 && runs(call + LOST, 1) == 1 {
        return status(404, "");
    }
    runs(call, 1);
    let error = json!({"code": -32000, "message": "no session for this customer"});
    let refused = json!({"jsonrpc": "2.0", "id": request["id"], "error": error});
    match way {
        2 => typed("text/event-stream", format!("data: {response}\n\n")),
        3 => compressed("gzip", response, "application/json"),
        4 => typed("application/json", refused.to_string()),
        5 => Some((StatusCode::CONFLICT, refused.to_string()).into_response()),
        6 => Some((StatusCode::NOT_FOUND, refused.to_string()).into_response()),
        7 => status(400, "the session of customer 17 has expired"),
        8 => status(500, "out of memory"),
        9 => status(503, "<html>try later</html>"),
        10 => typed("application/json", "{\"jsonrpc\":".to_owned()),
        // It breaks off, or never comes.
        11 => {
            let broken = futures_util::stream::iter([Ok("{"), Err(std::io::Error::other("broken"))]);
            Some(([("content-type", "application/json")], Body::from_stream(broken)).into_response())
        }
        12 => {
            let silence = futures_util::stream::pending::<Result<&str, std::io::Error>>();
            Some(([("content-type", "text/event-stream")], Body::from_stream(silence)).into_response())
        }
        _ => None,
    }
}

/// Added to the number of a call whose first refusal is counted.
const LOST: u64 = 1 << 32;

/// Checks that the client was told what happened. False: the machine was too slow for the way to show.
fn check(way: u64, call: u64, reply: &Reply) -> bool {
    let runs = runs(call, 0);
    let told = match &reply.outcome {
        Ok(_) => "a result".to_owned(),
        Err(error) if error.message == "no session for this customer" => "its error".to_owned(),
        Err(error) => {
            let data: Value = serde_json::from_str(error.data.as_ref().unwrap().get()).unwrap();
            format!("mayHaveRun {}", data["mayHaveRun"])
        }
    };
    let expected = match way {
        0 => (0, "mayHaveRun false"),
        4..=6 => (1, "its error"),
        7..=12 => (1, "mayHaveRun true"),
        _ => (1, "a result"),
    };
    let is_late = reply.outcome.as_ref().is_err_and(|error| error.message.contains("no response within"));
    if is_late && (way != 12 || runs == 0) {
        assert!(runs <= 1 && told == "mayHaveRun true", "call {call}, way {way}, {runs} runs: {reply:?}");
        return false;
    }
    assert_eq!((runs, told.as_str()), expected, "call {call}, way {way}: {reply:?}");
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_runs_once_and_its_client_learns_what_happened_whatever_the_upstream_does() {
    let quirk: Quirk = |_, request, response| serve(request, response);
    let server = quirky(quirk, GONE).await;
    let mut options = at(&server);
    options.upstream.timeout_ms = 500;
    // A ping would have the same short timeout.
    options.late_calls_max = u32::MAX;
    let (upstreams, provider) = start_one(options);
    let seed: u64 =
        std::env::var("ERLMCP_SEED").map_or(std::process::id().into(), |seed| seed.parse().unwrap());
    println!("ERLMCP_SEED={seed}");
    let clients: u64 = 20;
    let each = cycles(2_000) as u64 / clients;
    let calling = (0..clients).map(|client| {
        let provider = &provider;
        async move {
            let this = Client::legacy();
            let mut shown = Vec::new();
            let mut random: u64 = seed + client;
            for call in client * each..(client + 1) * each {
                // SplitMix64.
                random = random.wrapping_add(0x9E37_79B9_7F4A_7C15);
                let mixed = (random ^ (random >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
                let way = (mixed ^ (mixed >> 27)) % WAYS;
                let arguments = json!({ "way": way, "call": call }).to_string();
                if check(way, call, &this.call(provider, "echo", &arguments).await) {
                    shown.push(way);
                }
            }
            shown
        }
    });
    let shown: HashSet<u64> = join_all(calling).await.into_iter().flatten().collect();
    assert_eq!(shown, (0..WAYS).collect(), "calls of some way always timed out");
    upstreams.stop().await;
}
