//! The results of a benchmark: each metric beside its target and that of the baseline servers, as a
//! table, as a page, and for programs.

mod chart;
mod page;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use serde::Serialize;
use serde_json::{Value, json};

use crate::args::ReportArgs;
use crate::report;

/// Changes that two runs of the same build can show on a shared machine, for metrics that were measured once
/// and compared with the baseline servers. Others that were measured once say too little.
const NOISE: f64 = 0.5;
/// Changes of medians that two runs can show although their ranges do not overlap.
const NOISE_OF_MEDIANS: f64 = 0.05;
/// Measurements from which on their range says something.
const SEVERAL: usize = 3;
/// Clients from which on the memory of each can be told from that of the process.
const MANY: u64 = 10_000;

/// Condition for a metric.
#[derive(Clone, Copy)]
enum Target {
    AtMost(f64),
    /// At least this part of what the baseline servers have.
    AtLeastOfFloor(f64),
    None,
}

/// Metric that each run of a benchmark has.
struct Measure {
    benchmark: &'static str,
    name: &'static str,
    unit: &'static str,
    /// Its index in the report of a run.
    path: &'static str,
    target: Target,
    /// Promise of the Erlang system that came before.
    claim: &'static str,
}

/// Row of [`MEASURES`].
const fn measure(
    (benchmark, name, unit): (&'static str, &'static str, &'static str),
    path: &'static str,
    target: Target,
    claim: &'static str,
) -> Measure {
    Measure { benchmark, name, unit, path, target, claim }
}

/// All metrics with their targets.
const MEASURES: [Measure; 15] = [
    measure(("throughput", "requests", "per second"), "/rate", Target::AtLeastOfFloor(0.5), "125,000"),
    measure(("throughput", "CPU time", "µs per request"), "/server_cpu_us_per_request", Target::None, ""),
    measure(("throughput", "failed requests", ""), "/errors", Target::AtMost(0.0), ""),
    measure(("latency", "median", "ms"), "/p50_ms", Target::None, "10"),
    measure(("latency", "95th percentile", "ms"), "/p95_ms", Target::None, "50"),
    measure(("latency", "99th percentile", "ms"), "/p99_ms", Target::None, "100"),
    measure(("latency", "failed requests", ""), "/errors", Target::AtMost(0.0), ""),
    measure(
        ("scaling", "clients admitted", "per second"),
        "/connects_per_s",
        Target::AtLeastOfFloor(0.4),
        "8,000",
    ),
    measure(("scaling", "memory a client", "KB"), "/transports/TCP/server_kb", Target::AtMost(2.0), "80"),
    measure(("scaling", "lost connections", ""), "/lost", Target::AtMost(0.0), ""),
    measure(("sustained", "lost connections", ""), "/lost", Target::AtMost(0.0), "0"),
    measure(("sustained", "failed requests", ""), "/errors", Target::AtMost(0.0), ""),
    measure(("sustained", "99th percentile", "ms"), "/p99_ms", Target::None, ""),
    measure(("failure", "lost connections", ""), "/lost", Target::None, ""),
    measure(("failure", "all clients are back", "s"), "/restored_after_s", Target::AtMost(10.0), "10"),
];

/// Events after the death of a node, with the longest time in milliseconds.
const EVENTS: [(&str, f64, &str); 3] = [
    ("another node leads", 2_000.0, ""),
    ("the other nodes have noticed it", 5_000.0, "5,000"),
    ("the whole limit can be used again", 10_000.0, "10,000"),
];

/// One metric of the results.
#[derive(Serialize)]
struct Measurement {
    benchmark: String,
    clients: u64,
    name: String,
    unit: &'static str,
    value: f64,
    /// That of the baseline servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    floor: Option<f64>,
    /// Each measurement, divided by that of the baseline servers if there is one.
    measured: Vec<f64>,
    target: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    is_reached: Option<bool>,
    claim: &'static str,
    /// Value of the run with which this one is compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<f64>,
    /// Whether it differs from that by more than two runs of the same build do.
    is_changed: bool,
}

/// Judges the runs, and writes the results.
///
/// # Errors
/// A file that cannot be read or written.
pub(crate) fn report(args: &ReportArgs) -> Result<ExitCode> {
    let text = fs::read_to_string(&args.runs).with_context(|| args.runs.display().to_string())?;
    // The last line of an interrupted run may be incomplete.
    let runs: Vec<Value> = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut measurements = measurements(&runs);
    if let Some(path) = &args.compare {
        let old = fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let old: Value = serde_json::from_str(&old).with_context(|| path.display().to_string())?;
        for measurement in &mut measurements {
            measurement.compare(&old);
        }
    }
    let missed = measurements.iter().filter(|measurement| measurement.is_reached == Some(false)).count();
    let verdict = match missed {
        0 => "All targets are reached.".to_owned(),
        _ => format!("{missed} of {} measurements miss their target.", measurements.len()),
    };
    let about = runs.iter().find_map(|run| run.get("about")).cloned().unwrap_or_default();
    let results = json!({ "verdict": verdict, "about": about, "measurements": measurements, "runs": runs });
    let file = |ending: &str| with_ending(&args.out, ending);
    fs::write(file("json"), serde_json::to_vec_pretty(&results)?)?;
    fs::write(file("csv"), csv(&measurements))?;
    fs::write(file("html"), page::render(&measurements, &results)?)?;
    report::print(&format!("{}\n{verdict}\n{}\n", table(&measurements), file("html").display()))?;
    Ok(ExitCode::from(u8::from(missed > 0)))
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(format!(".{ending}"));
    path.into()
}

/// All metrics that `runs` have, in their order.
fn measurements(runs: &[Value]) -> Vec<Measurement> {
    let mut all: Vec<Measurement> = Vec::new();
    for run in runs.iter().filter(|run| run["server"] == "cluster") {
        let (benchmark, clients) = (&run["benchmark"], run["clients"].as_u64().unwrap_or_default());
        for measure in MEASURES.iter().filter(|measure| *benchmark == measure.benchmark) {
            // A few clients are let in too fast to measure, and the memory for them is that of the process.
            let is_small = measure.benchmark == "scaling" && clients < MANY && measure.path != "/lost";
            let is_known = all.iter().any(|one| one.is(measure.benchmark, clients, measure.name));
            if is_small || is_known {
                continue;
            }
            let of = |server: &str| -> Vec<f64> {
                let same = runs.iter().filter(|other| {
                    other["server"] == server
                        && other["benchmark"] == *benchmark
                        && other["clients"].as_u64() == Some(clients)
                });
                same.filter_map(|run| value_at(run, measure.path)).collect()
            };
            let name = (measure.benchmark, clients, measure.name, measure.unit);
            all.extend(Measurement::new(name, of("cluster"), &of("floor"), measure.target, measure.claim));
        }
    }
    for (name, most, claim) in EVENTS {
        let same = runs.iter().filter(|run| run["event"] == name);
        let times: Vec<f64> = same.filter_map(|run| run["ms"].as_f64()).collect();
        if times.len() > 1 {
            let median = format!("{name}, median of {}", times.len());
            let name = ("failure", 0, median.as_str(), "ms");
            all.extend(Measurement::new(name, times.clone(), &[], Target::None, ""));
        }
        all.extend(Measurement::new(("failure", 0, name, "ms"), times, &[], Target::AtMost(most), claim));
    }
    all
}

fn median(values: &[f64]) -> Option<f64> {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// The lowest and the highest.
fn range(values: &[f64]) -> (f64, f64) {
    values.iter().fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(*value), high.max(*value)))
}

/// Number at `path` in the report of `run`; for causes their sum.
fn value_at(run: &Value, path: &str) -> Option<f64> {
    let value = run["report"].pointer(path)?;
    let sum = |causes: &serde_json::Map<String, Value>| {
        causes.values().filter_map(Value::as_f64).fold(0.0, |sum, count| sum + count)
    };
    value.as_f64().or_else(|| value.as_object().map(sum))
}

impl Measurement {
    /// The median of what was `measured`, or the worst where it has a limit; `None` if it was not measured.
    fn new(
        (benchmark, clients, name, unit): (&str, u64, &str, &'static str),
        measured: Vec<f64>,
        floors: &[f64],
        target: Target,
        claim: &'static str,
    ) -> Option<Measurement> {
        let (middle, floor) = (median(&measured)?, median(floors));
        let (value, target, is_reached) = match target {
            Target::AtMost(most) => {
                let worst = range(&measured).1;
                (worst, format!("at most {most}"), Some(worst <= most))
            }
            Target::AtLeastOfFloor(part) => {
                let target = format!("at least {part} of the baseline server");
                (middle, target, floor.map(|floor| middle >= floor * part))
            }
            Target::None => (middle, String::new(), None),
        };
        let has_floors = floors.len() == measured.len() && floors.iter().all(|floor| *floor > 0.0);
        let measured = match has_floors {
            true => measured.iter().zip(floors).map(|(value, floor)| value / floor).collect(),
            false => measured,
        };
        let (benchmark, name) = (benchmark.to_owned(), name.to_owned());
        let (before, is_changed) = (None, false);
        Some(Measurement {
            benchmark,
            clients,
            name,
            unit,
            value,
            floor,
            measured,
            target,
            is_reached,
            claim,
            before,
            is_changed,
        })
    }

    fn is(&self, benchmark: &str, clients: u64, name: &str) -> bool {
        (self.benchmark.as_str(), self.clients, self.name.as_str()) == (benchmark, clients, name)
    }

    /// Adds the value that the results of another run have.
    fn compare(&mut self, results: &Value) {
        let all = results["measurements"].as_array().map(Vec::as_slice).unwrap_or_default();
        let word = |old: &Value, key: &str| old[key].as_str().unwrap_or_default().to_owned();
        let clients = |old: &Value| old["clients"].as_u64().unwrap_or_default();
        let same = |old: &&Value| self.is(&word(old, "benchmark"), clients(old), &word(old, "name"));
        let Some(old) = all.iter().find(same) else { return };
        self.before = old["value"].as_f64();
        let before: Vec<f64> =
            old["measured"].as_array().into_iter().flatten().filter_map(Value::as_f64).collect();
        let (Some(now), Some(then)) = (median(&self.measured), median(&before)) else { return };
        let ((low, high), (old_low, old_high)) = (range(&self.measured), range(&before));
        let noise = match self.measured.len().min(before.len()) >= SEVERAL {
            true => NOISE_OF_MEDIANS,
            false if self.floor.is_some() => NOISE,
            false => return,
        };
        self.is_changed = (high < old_low || old_high < low) && (now - then).abs() > noise * then.abs();
    }

    /// Part of the metric of the baseline servers.
    fn ratio(&self) -> Option<f64> {
        self.floor.filter(|floor| *floor > 0.0).map(|floor| self.value / floor)
    }

    fn subject(&self) -> String {
        let clients = if self.clients > 0 { format!(", {} clients", self.clients) } else { String::new() };
        format!("{}{clients}: {}", self.benchmark, self.name)
    }
}

fn csv(measurements: &[Measurement]) -> String {
    let number = |value: Option<f64>| value.map(|value| value.to_string()).unwrap_or_default();
    let mut text =
        "benchmark,clients,measurement,unit,value,baseline,ratio,target,reached,before\n".to_owned();
    for measurement in measurements {
        let Measurement { benchmark, clients, name, unit, value, floor, target, is_reached, before, .. } =
            measurement;
        let reached = is_reached.map(|is_reached| is_reached.to_string()).unwrap_or_default();
        let (floor, ratio, before) = (number(*floor), number(measurement.ratio()), number(*before));
        text += &format!(
            "{benchmark},{clients},\"{name}\",{unit},{value},{floor},{ratio},{target},{reached},{before}\n"
        );
    }
    text
}

fn table(measurements: &[Measurement]) -> String {
    let mut text = String::new();
    for measurement in measurements {
        let mark = match measurement.is_reached {
            Some(true) => "ok    ",
            Some(false) => "MISSED",
            None => "      ",
        };
        text += &format!(
            "{mark} {:52} {:>10.1} {:9}",
            measurement.subject(),
            measurement.value,
            measurement.unit
        );
        if let Some(ratio) = measurement.ratio() {
            text += &format!(" {ratio:.2} of the baseline server");
        }
        if let Some(before) = measurement.before {
            text += &format!(" before {before:.1}{}", if measurement.is_changed { ", CHANGED" } else { "" });
        }
        text = text.trim_end().to_owned() + "\n";
    }
    text
}

/// A number for people: with thousands separators, and with up to two decimals below 100.
fn number(value: f64) -> String {
    if value < 100.0 {
        // Adding 0 turns -0, the sum of no values, into 0.
        return format!("{:.2}", value + 0.0).trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let mut text = format!("{:.0}", value.round());
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(benchmark: &str, server: &str, clients: u64, report: Value) -> Value {
        json!({ "benchmark": benchmark, "server": server, "clients": clients, "report": report })
    }

    #[test]
    fn medians_are_compared_with_the_baseline_server_and_the_worst_counts_for_limits() {
        let event = |ms| json!({ "benchmark": "failure", "event": "another node leads", "ms": ms });
        let runs = [
            run("throughput", "floor", 9, json!({ "rate": 1000, "errors": {} })),
            run("throughput", "cluster", 9, json!({ "rate": 499, "errors": { "error 1": 2 } })),
            run("throughput", "floor", 9, json!({ "rate": 1010, "errors": {} })),
            run("throughput", "cluster", 9, json!({ "rate": 400, "errors": {} })),
            run("throughput", "floor", 9, json!({ "rate": 900, "errors": {} })),
            run("throughput", "cluster", 9, json!({ "rate": 800, "errors": {} })),
            run("sustained", "cluster", 9, json!({ "lost": {}, "errors": {}, "p99_ms": 3 })),
            event(900),
            event(2_100),
            event(100),
        ];
        let seen = measurements(&runs);
        let seen: Vec<_> =
            seen.iter().map(|one| (&*one.name, one.value, one.ratio(), one.is_reached)).collect();
        let expected = [
            ("requests", 499.0, Some(0.499), Some(false)),
            ("failed requests", 2.0, None, Some(false)),
            ("lost connections", 0.0, None, Some(true)),
            ("failed requests", 0.0, None, Some(true)),
            ("99th percentile", 3.0, None, None),
            ("another node leads, median of 3", 900.0, None, None),
            ("another node leads", 2_100.0, None, Some(false)),
        ];
        assert_eq!(seen, expected);
    }

    #[test]
    fn numbers_have_thousands_separators_and_decimals_only_below_100() {
        let shown = [-0.0, 0.676, 10.0, 99.5, 100.4, 999.6, 100_000.0, 1_234_567.0].map(number);
        assert_eq!(shown, ["0", "0.68", "10", "99.5", "100", "1,000", "100,000", "1,234,567"]);
    }

    #[test]
    fn only_a_difference_above_the_noise_is_a_change() {
        let rates = |cluster: [u64; 3], floor: u64| {
            let run = |server, rate| run("throughput", server, 9, json!({ "rate": rate }));
            measurements(&cluster.map(|rate| [run("floor", floor), run("cluster", rate)]).concat())
        };
        let is_changed = |now: [u64; 3], floor| {
            let before = json!({ "measurements": rates([500, 520, 480], 1_000) });
            let mut measurements = rates(now, floor);
            measurements[0].compare(&before);
            (measurements[0].before, measurements[0].is_changed)
        };
        assert_eq!(is_changed([510, 490, 530], 1_000), (Some(500.0), false), "the ranges overlap");
        assert_eq!(is_changed([250, 260, 240], 500), (Some(500.0), false), "the machine is slower");
        assert_eq!(is_changed([400, 420, 410], 1_000), (Some(500.0), true));
    }
}
