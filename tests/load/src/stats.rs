//! `stats`: what the nodes of a cluster say about their connections and messages.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Map, Value};

use crate::report;
use crate::target::Target;
use crate::wire::Wire;

/// Metrics of a node, below `/cluster/`.
const METRICS: [&str; 3] = ["status", "connections", "throughput"];

/// Prints the responses of all nodes as JSON.
pub(crate) async fn print(nodes: &[Target]) -> Result<()> {
    let mut all = Map::new();
    for node in nodes {
        let mut responses = Map::new();
        for name in METRICS {
            responses.insert(name.to_owned(), get(node, &format!("/cluster/{name}")).await?);
        }
        all.insert(node.host.clone(), Value::Object(responses));
    }
    report::print(&format!("{}\n", serde_json::to_string_pretty(&all)?))
}

async fn get(node: &Target, path: &str) -> Result<Value> {
    let mut wire = Wire::connect(node, 0).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", node.host);
    wire.send(request.as_bytes()).await?;
    let (head, mut body) = wire.head().await?;
    ensure!(head.status == 200, "{} responds to {path} with status {}", node.host, head.status);
    let body = wire.whole(&mut body).await?;
    serde_json::from_slice(&body)
        .with_context(|| format!("{} does not respond to {path} with JSON", node.host))
}
