//! The results of a benchmark as one HTML page, which needs no JavaScript and no other file.
//!
//! Every text from a run is escaped.

use anyhow::Result;
use plotters::style::RGBColor;
use serde_json::Value;

use super::chart::{Axis, Chart, Line, Scale};
use super::{Measurement, number};

const HEAD: &str = include_str!("head.html");
const BLUE: RGBColor = RGBColor(0x15, 0x65, 0xc0);
const GREY: RGBColor = RGBColor(0x8a, 0x96, 0xa3);
const ORANGE: RGBColor = RGBColor(0xe0, 0x7b, 0x00);
const RED: RGBColor = RGBColor(0xb3, 0x26, 0x1e);

/// The page. `results` is the content of the JSON file; the page also includes it as a data block.
///
/// # Errors
/// A chart cannot be drawn.
pub(super) fn render(measurements: &[Measurement], results: &Value) -> Result<String> {
    let runs = list(&results["runs"]);
    let is_missed = measurements.iter().any(|measurement| measurement.is_reached == Some(false));
    let verdict = if is_missed { "verdict bad" } else { "verdict good" };
    let mut page =
        HEAD.to_owned() + &element("p", verdict, &text(&results["verdict"])) + &table(measurements);
    for chart in [latency(runs), scaling(runs)].into_iter().flatten().chain(timelines(runs)) {
        page += &section(&chart)?;
    }
    page += &events(runs);
    page += &about(&results["about"]);
    // A "<" could end the block.
    let data = results.to_string().replace('<', "\\u003c");
    Ok(format!("{page}<script type=\"application/json\" id=\"results\">{data}</script>\n</html>\n"))
}

fn table(measurements: &[Measurement]) -> String {
    let is_compared = measurements.iter().any(|measurement| measurement.before.is_some());
    let head = [
        element("th", "", ""),
        element("th", "", "measurement"),
        element("th", "number", "clients"),
        element("th", "number", "ratio to the baseline server"),
        element("th", "number", "value"),
        if is_compared { element("th", "number", "before") } else { String::new() },
        element("th", "", "target"),
        element("th", "", "claim of the Erlang system"),
    ];
    let rows: String = measurements.iter().map(|measurement| row(measurement, is_compared)).collect();
    format!("\n<table>\n<thead><tr>{}</tr></thead>\n{rows}</table>\n", head.concat())
}

fn row(measurement: &Measurement, is_compared: bool) -> String {
    let Measurement { benchmark, clients, name, unit, value, target, claim, .. } = measurement;
    let before = measurement.before.map(number).unwrap_or_default();
    let cells = [
        match measurement.is_reached {
            Some(true) => element("td", "good", "reached"),
            Some(false) => element("td", "bad", "missed"),
            None => element("td", "", ""),
        },
        element("td", "", &format!("{benchmark}: {name}")),
        element("td", "number", &if *clients > 0 { number(*clients as f64) } else { String::new() }),
        element("td", "number", &measurement.ratio().map(number).unwrap_or_default()),
        element("td", "number", &format!("{} {unit}", number(*value))),
        match (is_compared, measurement.is_changed) {
            (false, _) => String::new(),
            (true, false) => element("td", "number", &before),
            (true, true) => element("td", "number bad", &format!("{before} changed")),
        },
        element("td", "", target),
        element("td", "", &if claim.is_empty() { String::new() } else { format!("{claim} {unit}") }),
    ];
    format!("<tr>{}</tr>\n", cells.concat())
}

/// Percentiles of the first run against each kind of server.
fn latency(runs: &[Value]) -> Option<Chart> {
    let lines = compared(|server| {
        let first = runs_of(runs, "latency", server).take(1);
        let pairs = first.flat_map(|run| list(&run["report"]["percentiles"]));
        pairs.filter_map(|pair| Some((pair[0].as_f64()? * 100.0, pair[1].as_f64()?))).collect()
    });
    let percentiles = lines.first()?.points.iter().map(|point| point.0).collect();
    Some(Chart {
        title: "Latency at half of the highest rate",
        x: Axis { label: "percentile", scale: Scale::Steps(percentiles) },
        y: Axis { label: "latency in ms", scale: Scale::Logarithmic },
        lines,
    })
}

fn scaling(runs: &[Value]) -> Option<Chart> {
    let point = |run: &Value| Some((run["clients"].as_f64()?, run["report"]["connects_per_s"].as_f64()?));
    let lines = compared(|server| runs_of(runs, "scaling", server).filter_map(point).collect());
    (lines.first()?.points.len() > 1).then_some(Chart {
        title: "Connection rate",
        x: Axis { label: "clients", scale: Scale::Logarithmic },
        y: Axis { label: "new connections/s", scale: Scale::Linear },
        lines,
    })
}

/// A line for each kind of server that was measured.
fn compared(points: impl Fn(&'static str) -> Vec<(f64, f64)>) -> Vec<Line> {
    let lines = [
        Line { label: "cluster", colour: BLUE, points: points("cluster") },
        Line { label: "baseline servers", colour: GREY, points: points("floor") },
    ];
    lines.into_iter().filter(|line| !line.points.is_empty()).collect()
}

fn timelines(runs: &[Value]) -> impl Iterator<Item = Chart> {
    let titles = [("sustained", "Held connections"), ("failure", "Nodes are killed")];
    titles.into_iter().flat_map(move |(benchmark, title)| {
        runs_of(runs, benchmark, "cluster").map(move |run| timeline(title, list(&run["report"]["seconds"])))
    })
}

fn timeline(title: &'static str, seconds: &[Value]) -> Chart {
    let sum =
        |second: &Value, keys: &[&str]| keys.iter().filter_map(|key| second[*key].as_f64()).sum::<f64>();
    let points = |keys: &[&str]| seconds.iter().map(|one| (sum(one, &["second"]), sum(one, keys))).collect();
    Chart {
        title,
        x: Axis { label: "second", scale: Scale::Linear },
        y: Axis { label: "connections and requests", scale: Scale::Linear },
        lines: vec![
            Line { label: "open connections", colour: BLUE, points: points(&["open"]) },
            Line { label: "requests/s", colour: ORANGE, points: points(&["requests"]) },
            Line { label: "lost and refused", colour: RED, points: points(&["lost", "errors"]) },
        ],
    }
}

fn runs_of<'a>(runs: &'a [Value], benchmark: &'a str, server: &'a str) -> impl Iterator<Item = &'a Value> {
    runs.iter().filter(move |run| run["benchmark"] == benchmark && run["server"] == server)
}

/// A chart with its title, legend and values.
fn section(chart: &Chart) -> Result<String> {
    let key = |line: &Line| {
        let RGBColor(red, green, blue) = line.colour;
        format!("<span style=\"border-color: rgb({red} {green} {blue})\">{}</span>", escape(line.label))
    };
    let (title, legend) = (element("h2", "", chart.title), chart.lines.iter().map(key).collect::<String>());
    let (svg, values) = (chart.svg()?, values(chart));
    Ok(format!("<section>{title}\n<p class=\"legend\">{legend}</p>\n{svg}{values}</section>\n"))
}

/// The points of a chart as a collapsed table.
fn values(chart: &Chart) -> String {
    let labels = chart.lines.iter().map(|line| line.label);
    let head: String =
        [chart.x.label].into_iter().chain(labels).map(|label| element("th", "", label)).collect();
    let mut rows = String::new();
    for (x, _) in chart.lines.iter().take(1).flat_map(|line| &line.points) {
        let ys = chart
            .lines
            .iter()
            .map(|line| line.points.iter().find(|point| point.0 == *x).map(|point| point.1));
        let cells = [Some(*x)].into_iter().chain(ys).map(|value| value.map(number).unwrap_or_default());
        rows += &format!("<tr>{}</tr>\n", cells.map(|cell| element("td", "", &cell)).collect::<String>());
    }
    format!("<details><summary>Values</summary><table>\n<tr>{head}</tr>\n{rows}</table></details>")
}

fn events(runs: &[Value]) -> String {
    let item = |run: &Value| {
        let after = run["ms"].as_f64().map(|ms| format!(" after {} ms", number(ms))).unwrap_or_default();
        element("li", "", &format!("second {}: {}{after}", run["second"], text(&run["event"]))) + "\n"
    };
    let items: String = runs.iter().filter(|run| run["event"].is_string()).map(item).collect();
    if items.is_empty() { items } else { format!("<h2>Events</h2>\n<ol>\n{items}</ol>\n") }
}

fn about(about: &Value) -> String {
    let entry = |(name, value): (&String, &Value)| {
        element("dt", "", &name.replace('_', " ")) + &element("dd", "", &text(value)) + "\n"
    };
    let entries: String = about.as_object().into_iter().flatten().map(entry).collect();
    format!("<h2>Where it was measured</h2>\n<dl>\n{entries}</dl>\n")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn element(name: &str, class: &str, text: &str) -> String {
    let class = if class.is_empty() { String::new() } else { format!(" class=\"{class}\"") };
    format!("<{name}{class}>{}</{name}>", escape(text))
}

/// Escapes the content of an element; not enough for an attribute.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn page(runs: Value, about: Value) -> String {
        let results = json!({ "verdict": "Fine.", "about": about, "runs": runs });
        render(&super::super::measurements(list(&runs)), &results).unwrap()
    }

    #[test]
    fn texts_of_a_run_cannot_become_markup() {
        let markup = "</script><b>&";
        let page = page(json!([{ "event": markup, "second": 1 }]), json!({ markup: markup }));
        assert_eq!(page.matches("&lt;/script&gt;&lt;b&gt;&amp;").count(), 3);
        assert_eq!((page.matches("</script>").count(), page.matches("<b>").count()), (1, 0));
    }

    #[test]
    fn runs_with_one_point_or_none_or_only_zeros_are_drawn() {
        let run = |benchmark: &str, report: Value| {
            // Runs without clients have no metrics.
            json!({ "benchmark": benchmark, "server": "cluster", "clients": 9, "report": report })
        };
        let runs = json!([
            run("latency", json!({ "p50_ms": 1234.4, "percentiles": [[0.5, 0.0]] })),
            run("sustained", json!({ "seconds": [] })),
            run("failure", json!({ "seconds": [{ "second": 0, "open": 0, "requests": 0, "lost": 0 }] })),
        ]);
        let page = page(runs, Value::Null);
        assert_eq!(page.matches("<svg ").count(), 3);
        assert!(page.contains(">1,234 ms</td>") && !page.contains("NaN"), "{page}");
    }
}
