//! The report: a table for people, JSON for programs, and expectations that must hold.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write as _};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Serialize;

use crate::args::LoadArgs;
use crate::plan::{Causes, Plan};
use crate::progress::{Progress, Second};
use crate::run::Sample;

/// Prints to standard output.
pub(crate) fn print(text: &str) -> Result<()> {
    Ok(io::stdout().write_all(text.as_bytes())?)
}

/// Prints to standard error.
pub(crate) fn print_error(text: &str) -> Result<()> {
    Ok(io::stderr().write_all(text.as_bytes())?)
}

/// Microseconds in milliseconds.
pub(crate) fn ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}

/// Metrics of a run. Latencies are in milliseconds.
#[derive(Serialize)]
pub(crate) struct Report<'a> {
    transports: BTreeMap<&'static str, Held>,
    /// Connections that are open at the end.
    open: u64,
    connects_per_s: f64,
    refused: &'a Causes,
    requests: u64,
    rate: f64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    /// Part of the requests, and the milliseconds that these took at most.
    percentiles: Vec<(f64, f64)>,
    lost: &'a Causes,
    /// Seconds from the first loss until as many were open as before.
    #[serde(skip_serializing_if = "Option::is_none")]
    restored_after_s: Option<usize>,
    errors: &'a Causes,
    late: u64,
    own_cpu_us_per_request: f64,
    /// Only if the server is on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    server_cpu_us_per_request: Option<f64>,
    seconds: &'a [Second],
}

/// Points of the curve of latencies.
const PARTS: [f64; 13] = [0.1, 0.25, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.98, 0.99, 0.995, 0.999, 1.0];

/// Connections by one transport, when all were open.
#[derive(Serialize)]
struct Held {
    connections: u64,
    /// Memory of a server on this machine for each.
    #[serde(skip_serializing_if = "Option::is_none")]
    server_kb: Option<f64>,
    /// Memory of the kernel for both ends of each, if the server is on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    kernel_kb: Option<f64>,
}

impl<'a> Report<'a> {
    /// `samples`: before the connections, after those of each transport, and at the end.
    pub(crate) fn new(
        args: &LoadArgs,
        plan: &Plan,
        all: &'a Progress,
        (connected, took): (Duration, Duration),
        samples: &[Sample],
    ) -> Report<'a> {
        let quantile = |quantile| ms(all.latency.value_at_quantile(quantile));
        let is_local = args.targets.iter().all(|target| target.address.ip().is_loopback());
        let held = |empty: &Sample, filled: &Sample| {
            let connections = filled.open.saturating_sub(empty.open);
            let each =
                |before: u64, after: u64| after.saturating_sub(before) as f64 / connections.max(1) as f64;
            let server_kb = each(empty.servers.memory_kb, filled.servers.memory_kb);
            Held {
                connections,
                server_kb: (!args.pid.is_empty()).then_some(server_kb),
                kernel_kb: is_local.then(|| each(empty.kernel_kb, filled.kernel_kb)),
            }
        };
        let transports = plan.transports().into_iter().zip(samples.windows(2));
        let transports = transports.map(|(transport, pair)| (transport.name(), held(&pair[0], &pair[1])));
        let requests = all.latency.len();
        let used = |cpu_s: fn(&Sample) -> f64| match samples {
            [.., filled, after] => (cpu_s(after) - cpu_s(filled)) * 1e6 / requests.max(1) as f64,
            _ => 0.0,
        };
        Report {
            transports: transports.collect(),
            open: all.open(),
            connects_per_s: all.counts.opened as f64 / connected.as_secs_f64(),
            refused: &all.counts.refused,
            requests,
            rate: requests as f64 / took.as_secs_f64().max(1e-3),
            p50_ms: quantile(0.5),
            p95_ms: quantile(0.95),
            p99_ms: quantile(0.99),
            max_ms: ms(all.latency.max()),
            percentiles: PARTS.iter().map(|part| (*part, quantile(*part))).collect(),
            lost: &all.counts.lost,
            restored_after_s: restored_after_s(&all.seconds),
            errors: &all.counts.errors,
            late: all.counts.late,
            own_cpu_us_per_request: used(|sample| sample.own_cpu_s),
            server_cpu_us_per_request: (!args.pid.is_empty()).then(|| used(|sample| sample.servers.cpu_s)),
            seconds: &all.seconds,
        }
    }

    pub(crate) fn to_json(&self) -> String {
        format!("{}\n", serde_json::to_string_pretty(self).unwrap_or_default())
    }

    /// A line for each second.
    pub(crate) fn to_csv(&self) -> String {
        let mut text = "second,open,requests,p50_ms,p99_ms,max_ms,errors,lost\n".to_owned();
        for row in self.seconds {
            let Second { second, open, requests, p50_ms, p99_ms, max_ms, errors, lost, .. } = row;
            text += &format!("{second},{open},{requests},{p50_ms},{p99_ms},{max_ms},{errors},{lost}\n");
        }
        text
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = format!(
            "clients  {:.0} per second were admitted, {} connections are open at the end\n",
            self.connects_per_s, self.open
        );
        for (name, Held { connections, server_kb, kernel_kb }) in &self.transports {
            text += &format!("         {connections} by {name}");
            if let Some(kb) = server_kb {
                text += &format!(", {kb:.1} KB of the server's memory for each");
            }
            if let Some(kb) = kernel_kb {
                text += &format!(", {kb:.1} KB of the kernel's for both ends");
            }
            text += "\n";
        }
        if self.requests > 0 {
            text += &format!(
                "requests {} completed, {:.0} per second\n\
                 latency  p50 {:.2} ms   p95 {:.2} ms   p99 {:.2} ms   max {:.2} ms\n",
                self.requests, self.rate, self.p50_ms, self.p95_ms, self.p99_ms, self.max_ms
            );
        }
        for (kind, causes) in [("refused", self.refused), ("lost", self.lost), ("errors", self.errors)] {
            if causes.is_empty() {
                text += &format!("{kind:8} 0\n");
            }
            for (cause, count) in causes {
                text += &format!("{kind:8} {count} x {cause}\n");
            }
        }
        if let Some(seconds) = self.restored_after_s {
            text += &format!("restored all connections were open again {seconds} s after the first loss\n");
        }
        if self.requests > 0 {
            text += &format!("cost     {:.1} µs CPU per request here", self.own_cpu_us_per_request);
            if let Some(us) = self.server_cpu_us_per_request {
                text += &format!(", {us:.1} µs at the server");
            }
            text += "\n";
        }
        if self.late > self.requests / 100 {
            text += "warning: this program sent more than 1 % of the requests late, so the latencies are too \
                     high.\n";
        }
        text
    }

    /// Expectations that do not hold.
    pub(crate) fn failed<'b>(&self, all: &'b [Expectation]) -> Vec<&'b Expectation> {
        all.iter().filter(|one| !one.holds(self)).collect()
    }
}

/// Seconds from the first loss until as many connections were open as before; `None` if nothing was lost, or
/// for good.
fn restored_after_s(seconds: &[Second]) -> Option<usize> {
    let first = seconds.iter().position(|second| second.lost > 0)?;
    let before =
        seconds[..first].last().map_or(seconds[first].open + seconds[first].lost, |second| second.open);
    seconds[first..].iter().position(|second| second.open >= before)
}

/// A condition such as `p99<50ms`.
#[derive(Clone, Debug)]
pub(crate) struct Expectation {
    text: String,
    measured: fn(&Report<'_>) -> f64,
    relation: char,
    value: f64,
}

impl FromStr for Expectation {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Expectation> {
        let wanted = "an expectation looks like p99<50ms; names: p50, p95, p99, max, rate, connects, open, \
                      refused, lost, errors";
        let at = text.find(['<', '>', '=']).context(wanted)?;
        let measured: fn(&Report<'_>) -> f64 = match text[..at].trim() {
            "p50" => |report| report.p50_ms,
            "p95" => |report| report.p95_ms,
            "p99" => |report| report.p99_ms,
            "max" => |report| report.max_ms,
            "lost" => |report| report.lost.values().sum::<u64>() as f64,
            "errors" => |report| report.errors.values().sum::<u64>() as f64,
            "refused" => |report| report.refused.values().sum::<u64>() as f64,
            "rate" => |report| report.rate,
            "connects" => |report| report.connects_per_s,
            "open" => |report| report.open as f64,
            _ => bail!(wanted),
        };
        let value = text[at + 1..].trim().trim_end_matches("ms").trim().parse().context(wanted)?;
        let relation = text[at..].chars().next().unwrap_or('=');
        Ok(Expectation { text: text.to_owned(), measured, relation, value })
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Expectation {
    fn holds(&self, report: &Report<'_>) -> bool {
        let value = (self.measured)(report);
        match self.relation {
            '<' => value < self.value,
            '>' => value > self.value,
            _ => (value - self.value).abs() < f64::EPSILON,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expectations_are_read_and_others_are_named() {
        let fine: Expectation = "p99<50ms".parse().unwrap();
        let none = Causes::new();
        let report = |p99_ms| Report {
            transports: BTreeMap::new(),
            open: 0,
            connects_per_s: 0.0,
            refused: &none,
            requests: 0,
            rate: 0.0,
            p50_ms: 0.0,
            p95_ms: 0.0,
            p99_ms,
            max_ms: 0.0,
            percentiles: Vec::new(),
            lost: &none,
            restored_after_s: None,
            errors: &none,
            late: 0,
            own_cpu_us_per_request: 0.0,
            server_cpu_us_per_request: None,
            seconds: &[],
        };
        assert!(fine.holds(&report(49.9)) && !fine.holds(&report(50.0)));
        assert!("lost=0".parse::<Expectation>().is_ok() && "rate > 10000".parse::<Expectation>().is_ok());
        for wrong in ["p98<1", "p99", "lost=none"] {
            let error = wrong.parse::<Expectation>().unwrap_err().to_string();
            assert!(error.contains("p99<50ms"), "{wrong}: {error}");
        }
    }
}
