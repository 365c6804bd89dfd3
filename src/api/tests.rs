//! The wire format of a status, and the fields that may be missing.

use super::{Drained, ErrorBody, ErrorText, Health, Removed, State, Status, Transferred};

/// Status of a follower in a cluster of two, with every field.
const STATUS: &str = r#"{
  "health": "no quorum",
  "leader": null,
  "nodes": {
    "ready": 0,
    "total": 2
  },
  "connections": {
    "in_use": 1,
    "limit": 100000,
    "capacity": 19744,
    "here": 1,
    "share_here": 19744,
    "guaranteed_here": null,
    "share_ends_in_ms": 28125,
    "total_here": 3,
    "refused_here": {
      "limit_reached": 12,
      "stopping": 1
    }
  },
  "upstreams": [],
  "members": [
    {
      "id": 1,
      "role": "voter",
      "state": "draining",
      "draining": true,
      "down": true,
      "peer": "127.0.0.1:9201",
      "http": "127.0.0.1:8080",
      "healthy": true,
      "lag": 1,
      "last_contact_ms": 0,
      "report": {
        "age_ms": 0,
        "health": "no quorum",
        "not_ready_because": [
          "stopping"
        ],
        "connections": 1,
        "sessions": 2,
        "calls": 1,
        "copies_pending": 0,
        "messages_per_second": 0.25,
        "p99_ms": null
      }
    },
    {
      "id": 2,
      "role": "learner",
      "state": "unreachable",
      "draining": false,
      "down": false,
      "peer": "127.0.0.1:9202",
      "http": "127.0.0.1:8081",
      "healthy": null,
      "lag": null,
      "last_contact_ms": null,
      "report": null
    }
  ],
  "cluster": {
    "id": "0a9d50437d85880f",
    "name": "erlmcp",
    "formation": "forming 2/4",
    "missing_nodes": [
      2
    ],
    "messages_per_second": 0.25,
    "p99_ms": null
  },
  "node": {
    "id": 1,
    "role": "follower",
    "ready": false,
    "not_ready_because": [
      "stopping"
    ],
    "version": "0.1.0",
    "uptime_s": 3,
    "started_at_unix_ms": 1795626907205
  },
  "term": 4,
  "applied": 120,
  "share_entries": 41,
  "committed": 121,
  "last_log": 122,
  "lag": 1,
  "majority_contact_ms": 80,
  "access": {
    "mode": "required",
    "keys": 2,
    "revision": 1
  },
  "serving": {
    "sessions": 0,
    "sessions_evicted": 0,
    "calls": 2,
    "refused": {
      "body_too_long": 2
    }
  },
  "store": {
    "size_bytes": 561152,
    "fsync_count": 4,
    "fsync_last_us": 271,
    "fsync_max_us": 1955,
    "healthy": true,
    "problem": null
  },
  "peer_port": {
    "unauthenticated": 0,
    "unproven": 0,
    "misdirected": 0
  }
}"#;

#[test]
fn a_status_keeps_every_key_its_order_and_its_nulls() {
    let status: Status = serde_json::from_str(STATUS).unwrap();
    assert_eq!(serde_json::to_string_pretty(&status).unwrap(), STATUS);
    assert_eq!(status.health, Health::NoQuorum);
    assert_eq!(status.members[1].state, State::Unreachable);
}

#[test]
fn responses_and_refusals_keep_their_form() {
    let text = |value: serde_json::Result<String>| value.unwrap();
    let drained = Drained { draining: true, node: 2 };
    assert_eq!(text(serde_json::to_string(&drained)), r#"{"draining":true,"node":2}"#);
    assert_eq!(text(serde_json::to_string(&Transferred { leader: 3 })), r#"{"leader":3}"#);
    let removed = Removed { node: 4, removed: true };
    assert_eq!(text(serde_json::to_string(&removed)), r#"{"node":4,"removed":true}"#);
    assert_eq!(text(serde_json::to_string(&ErrorBody::new("no"))), r#"{"error":"no"}"#);
    let wrapped: ErrorBody = serde_json::from_str(r#"{"error":{"code":1,"message":"no"}}"#).unwrap();
    assert_eq!(wrapped.error, ErrorText::Object { message: "no".to_owned() });
}

#[test]
fn an_empty_object_is_a_status() {
    let status: Status = serde_json::from_str("{}").unwrap();
    assert_eq!(status, Status::default());
    assert_eq!(status.summary(), [("leader", "none".to_owned()), ("upstreams", "none".to_owned())]);
}

#[test]
fn empty_parts_are_valid_and_print_nothing() {
    let mut hollow: serde_json::Value = serde_json::from_str(STATUS).unwrap();
    for part in hollow.as_object_mut().unwrap().values_mut().filter(|part| part.is_object()) {
        *part = serde_json::json!({});
    }
    let status: Status = serde_json::from_value(hollow).unwrap();
    let raft = "term 4, applied 120 of 121, a majority responded 80 ms ago";
    assert_eq!(status.details(), [("raft", raft.to_owned())]);
}

#[test]
fn unknown_fields_unknown_states_and_null_are_accepted() {
    let text =
        r#"{"leader":null,"new":1,"members":[{"id":1,"state":"asleep","peer":null,"x":{}}],"quota":{}}"#;
    let status: Status = serde_json::from_str(text).unwrap();
    assert_eq!(status.members[0].id, 1);
    assert_eq!(status.members[0].state.to_string(), "asleep");
}
