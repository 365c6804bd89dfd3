//! Clients for the collector, one for each kind of data (signal), with its address, headers and time limit.

use std::error::Error;
use std::fmt;
use std::io::Write as _;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri};
use opentelemetry_http::{HttpClient, HttpError};
use percent_encoding::percent_decode_str;
use tokio::runtime::Handle;

use crate::util::http_client;

/// Time for one request with its response, if no variable has another one.
const SEND_TIME_MS: u64 = 10_000;
/// The longest response that is read.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A kind of data. Each can have variables of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    Traces,
    Metrics,
}

impl Signal {
    /// Its name in paths.
    fn name(self) -> &'static str {
        match self {
            Signal::Traces => "traces",
            Signal::Metrics => "metrics",
        }
    }

    /// Whether it is sent at all.
    pub(super) fn is_wanted(self) -> bool {
        variable(&format!("OTEL_{}_EXPORTER", self.name().to_uppercase())).as_deref() != Some("none")
    }

    /// The variable for this signal alone.
    fn own_variable(self, what: &str) -> Option<String> {
        variable(&format!("OTEL_EXPORTER_OTLP_{}_{what}", self.name().to_uppercase()))
    }

    /// The variable for this signal, or else the one for all.
    fn variable(self, what: &str) -> Option<String> {
        self.own_variable(what).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{what}")))
    }
}

/// A variable of the environment; an empty one counts as missing.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Sends one signal to the collector.
#[derive(Clone)]
pub(super) struct SignalClient {
    url: Uri,
    headers: HeaderMap,
    is_compressed: bool,
    time: Duration,
    connections: reqwest::Client,
    runtime: Handle,
}

impl SignalClient {
    /// A client for the collector at `endpoint`, unless this signal has a variable with another address and
    /// `is_fixed` is false.
    ///
    /// # Errors
    /// The address is not a URL.
    pub(super) fn new(
        signal: Signal,
        endpoint: &str,
        is_fixed: bool,
        connections: reqwest::Client,
        runtime: &Handle,
    ) -> Result<SignalClient, String> {
        let own = signal.own_variable("ENDPOINT").filter(|_| !is_fixed);
        let url = own.unwrap_or_else(|| format!("{}/v1/{}", endpoint.trim_end_matches('/'), signal.name()));
        let is_usable =
            |uri: &Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some();
        let Some(uri) = url.parse().ok().filter(is_usable) else {
            return Err(format!("cannot use {url:?}: it must look like http://localhost:4318"));
        };
        let time = signal.variable("TIMEOUT").and_then(|text| text.parse().ok()).unwrap_or(SEND_TIME_MS);
        Ok(SignalClient {
            url: uri,
            headers: headers(&signal.variable("HEADERS").unwrap_or_default()),
            is_compressed: signal.variable("COMPRESSION").as_deref() == Some("gzip"),
            time: Duration::from_millis(time),
            connections,
            runtime: runtime.clone(),
        })
    }

    pub(super) fn url(&self) -> &Uri {
        &self.url
    }

    pub(super) fn time(&self) -> Duration {
        self.time
    }

    /// Sends one message.
    ///
    /// # Errors
    /// The reason why the collector did not take it.
    pub(super) async fn send(&self, message: Vec<u8>) -> Result<(), NotSent> {
        let request = Request::post(&self.url).header(CONTENT_TYPE, "application/x-protobuf");
        let Ok(request) = request.body(Bytes::from(message)) else { unreachable!("the URL was checked") };
        let response = self.send_bytes(request).await.map_err(|error| NotSent::of(&*error, &self.url))?;
        let status = response.status();
        match status.is_success() {
            true => Ok(()),
            false => Err(NotSent {
                reason: status.to_string(),
                is_absent: false,
                is_unwanted: status.is_client_error(),
            }),
        }
    }
}

/// Why the collector did not take a message.
#[derive(Debug)]
pub(super) struct NotSent {
    pub(super) reason: String,
    /// Nothing listens there.
    pub(super) is_absent: bool,
    /// It responds, but does not want this, now or later.
    pub(super) is_unwanted: bool,
}

impl NotSent {
    fn of(error: &(dyn Error + 'static), url: &Uri) -> NotSent {
        let is_absent = error.downcast_ref().is_some_and(reqwest::Error::is_connect);
        let mut reason = http_client::root_cause(error).to_string();
        if url.port_u16() == Some(4317) {
            reason += "; port 4317 is usually for gRPC, and this is OTLP over HTTP, which has port 4318";
        }
        NotSent { reason, is_absent, is_unwanted: false }
    }
}

/// Headers as the variables have them: `api-key=secret,team=a`, with `%20` for a space. Invalid ones are
/// left out.
fn headers(text: &str) -> HeaderMap {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
    let decoded = pairs.filter_map(|(name, value)| {
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((HeaderName::try_from(name.trim()).ok()?, HeaderValue::try_from(&*value).ok()?))
    });
    decoded.collect()
}

fn compressed(body: &[u8]) -> Option<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).ok()?;
    encoder.finish().ok().map(Bytes::from)
}

impl fmt::Debug for SignalClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Headers have secrets.
        write!(f, "Client for {}", self.url)
    }
}

impl HttpClient for SignalClient {
    // The signature that `async_trait` gives the trait.
    fn send_bytes<'a, 'b>(
        &'a self,
        mut request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        request.headers_mut().extend(self.headers.clone());
        if self.is_compressed
            && let Some(body) = compressed(request.body())
        {
            *request.body_mut() = body;
            request.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        // Without a body hyper leaves this out, and some servers insist on it.
        let length = request.body().len().into();
        request.headers_mut().insert(CONTENT_LENGTH, length);
        let (connections, time) = (self.connections.clone(), self.time);
        let exchange = async move {
            http_client::read(connections.execute(request.try_into()?).await?, RESPONSE_BYTES_MAX).await
        };
        // The SDK asks on a thread without a runtime, which sockets and timers need.
        let sent = self.runtime.spawn(async move { tokio::time::timeout(time, exchange).await });
        Box::pin(
            async move { sent.await?.map_err(|_| format!("no response within {} ms", time.as_millis()))? },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_the_variables_have_them() {
        let read = headers("api-key=a%20b=, team = c ,broken,=x,bad name=1");
        assert_eq!(
            (read.len(), &read["api-key"], &read["team"]),
            (2, &"a b=".parse().unwrap(), &"c".parse().unwrap())
        );
    }
}
