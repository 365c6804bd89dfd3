//! Address of a server, and the transport by which to reach it.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

/// The way in which messages are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transport {
    /// Streamable HTTP.
    Http,
    /// One JSON message per line.
    Tcp,
    /// One JSON message in each text message.
    WebSocket,
    /// An event stream with a path for messages beside it, as in the revision 2024-11-05.
    Sse,
}

impl Transport {
    /// Its name in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Transport::Http => "HTTP",
            Transport::Tcp => "TCP",
            Transport::WebSocket => "WebSocket",
            Transport::Sse => "HTTP with SSE",
        }
    }
}

/// One server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) transport: Transport,
    pub(crate) is_tls: bool,
    pub(crate) address: SocketAddr,
    /// Host and port as they were given.
    pub(crate) host: String,
    pub(crate) path: String,
}

impl FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Target> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (transport, usual) = match scheme {
            "http" | "https" => (Transport::Http, "/mcp"),
            "tcp" | "tls" => (Transport::Tcp, ""),
            "ws" | "wss" => (Transport::WebSocket, "/mcp/ws"),
            "sse" | "sses" => (Transport::Sse, "/mcp/sse"),
            _ => bail!(
                "{scheme}:// is unknown; use http://, tcp://, ws:// or sse://, \
                 and with TLS https://, tls://, wss:// or sses://"
            ),
        };
        let is_tls = matches!(scheme, "https" | "tls" | "wss" | "sses");
        let (host, path) = rest.find('/').map_or((rest, usual), |at| rest.split_at(at));
        let found = host.to_socket_addrs().with_context(|| format!("{host} is not HOST:PORT"))?;
        let found: Vec<SocketAddr> = found.collect();
        // Most local servers listen on 127.0.0.1 only, and "localhost" may name ::1 first.
        let address = found.iter().find(|address| address.is_ipv4()).or(found.first());
        let address = *address.with_context(|| format!("{host} has no address"))?;
        Ok(Target { transport, is_tls, address, host: host.to_owned(), path: path.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_names_the_transport_and_its_usual_path() {
        let read = |text: &str| text.parse::<Target>().map(|target| (target.transport, target.path));
        assert_eq!(read("127.0.0.1:8080").unwrap(), (Transport::Http, "/mcp".to_owned()));
        assert_eq!(read("sse://127.0.0.1:80/events").unwrap(), (Transport::Sse, "/events".to_owned()));
        assert_eq!(read("tcp://127.0.0.1:9101").unwrap(), (Transport::Tcp, String::new()));
        assert!(read("ftp://127.0.0.1:1").unwrap_err().to_string().contains("use http://, tcp://"));
        assert!(read("tcp://127.0.0.1").unwrap_err().to_string().contains("is not HOST:PORT"));
    }
}
