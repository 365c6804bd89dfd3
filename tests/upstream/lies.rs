//! Upstreams that send invalid responses: no client gets the response of another, and other calls continue.

use crate::support::{Client, eventually, fake, start_one};

#[tokio::test]
async fn unexpected_responses_are_counted_and_change_nothing() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    assert_eq!(client.call(&provider, "unknown_id", "{}").await.text(), "truth");
    assert_eq!(client.call(&provider, "twice", "{}").await.text(), "first");
    client.call(&provider, "echo", "{}").await.result();
    assert_eq!(upstreams.health()[0].counts.unexpected, 4);
    upstreams.stop().await;
}

#[tokio::test]
async fn invalid_lines_are_counted_and_the_child_stays_in_use() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    assert_eq!(client.call(&provider, "garbage", "{}").await.text(), "fine");
    assert_eq!(client.call(&provider, "oversize", "{}").await.text(), "after");
    assert_eq!(upstreams.health()[0].counts.invalid, 5);
    assert_eq!(upstreams.health()[0].restarts, 0);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_response_that_cannot_be_read_is_an_error_at_once_not_a_timeout() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    let reply = client.call(&provider, "oversize_answer", "{}").await;
    assert!(reply.error().message.contains("longer than 16777216 bytes"), "{reply:?}");
    let reply = client.call(&provider, "malformed", "{}").await;
    assert!(reply.error().message.contains("cannot read its response"), "{reply:?}");
    upstreams.stop().await;
}

#[tokio::test]
async fn a_flood_of_notifications_is_bounded_and_the_result_still_comes() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    let reply = client.call(&provider, "flood", r#"{"count":50000}"#).await;
    assert_eq!(reply.text(), "flooded");
    let dropped = upstreams.health()[0].counts.dropped;
    assert_eq!(reply.frames.len() as u64 + dropped, 50_000);
    upstreams.stop().await;
}

#[tokio::test]
async fn progress_with_an_unknown_token_is_dropped() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let reply = Client::legacy().call(&provider, "orphan_progress", "{}").await;
    assert_eq!((reply.text().as_str(), reply.frames.len()), ("ok", 0));
    assert_eq!(upstreams.health()[0].counts.dropped, 2);
    upstreams.stop().await;
}

#[tokio::test]
async fn a_flood_on_stderr_delays_no_client() {
    let (upstreams, provider) = start_one(fake("up", &[]));
    let client = Client::legacy();
    assert_eq!(client.call(&provider, "stderr", r#"{"lines":2000}"#).await.text(), "ok");
    eventually("no call is left", || upstreams.health()[0].in_flight == 0).await;
    upstreams.stop().await;
}
