//! A line chart as SVG, drawn by `plotters`.

use std::ops::Range;

use anyhow::Result;
use plotters::prelude::{
    ChartBuilder, Color as _, IntoDrawingArea as _, IntoFont as _, LineSeries, RGBColor, SVGBackend,
};

use super::number;

/// Width and height in pixels.
const SIZE: (u32, u32) = (1150, 300);
/// Lines with more points than this have no markers.
const MARKERS_MAX: usize = 30;
/// Lowest value of a logarithmic axis; lower ones are drawn there.
const LOGARITHMIC_MIN: f64 = 0.01;
/// The most labels on a linear axis.
const LABELS_MAX: usize = 10;
const TEXT: RGBColor = RGBColor(0x52, 0x60, 0x6f);
const GRID: RGBColor = RGBColor(0xe4, 0xe9, 0xef);

/// Lines over a common x axis.
pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) lines: Vec<Line>,
}

pub(super) struct Axis {
    pub(super) label: &'static str,
    pub(super) scale: Scale,
}

pub(super) enum Scale {
    /// Starts at 0.
    Linear,
    /// Covers whole powers of ten.
    Logarithmic,
    /// These ascending values, evenly spaced.
    Steps(Vec<f64>),
}

pub(super) struct Line {
    pub(super) label: &'static str,
    pub(super) colour: RGBColor,
    pub(super) points: Vec<(f64, f64)>,
}

impl Chart {
    /// The `<svg>` element, without title and legend.
    ///
    /// # Errors
    /// `plotters` cannot lay it out.
    pub(super) fn svg(&self) -> Result<String> {
        let mut svg = String::new();
        self.draw(SVGBackend::with_string(&mut svg, SIZE))?;
        Ok(svg)
    }

    fn draw(&self, backend: SVGBackend<'_>) -> Result<()> {
        let (x, y) = (&self.x.scale, &self.y.scale);
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let x_range = x.range(points().map(|point| point.0), 1.0);
        let y_range = y.range(points().map(|point| point.1), 1.05);
        let area = backend.into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(10)
            .margin_right(30)
            .x_label_area_size(45)
            .y_label_area_size(85)
            .build_cartesian_2d(x_range.clone(), y_range.clone())?;
        chart
            .configure_mesh()
            .x_desc(self.x.label)
            .y_desc(self.y.label)
            .x_labels(x.labels_max(&x_range))
            .y_labels(y.labels_max(&y_range))
            .x_label_formatter(&|position| x.label(*position))
            .y_label_formatter(&|position| y.label(*position))
            .label_style(("sans-serif", 16).into_font().color(&TEXT))
            .axis_style(TEXT)
            .bold_line_style(GRID)
            .max_light_lines(0)
            .draw()?;
        for line in &self.lines {
            let points = line.points.iter().map(|point| (x.position(point.0), y.position(point.1)));
            let marker = if line.points.len() <= MARKERS_MAX { 3 } else { 0 };
            chart.draw_series(
                LineSeries::new(points, line.colour.filled().stroke_width(2)).point_size(marker),
            )?;
        }
        Ok(area.present()?)
    }
}

impl Scale {
    /// The positions that hold all `values`; never empty. A linear axis is longer by the factor `headroom`.
    fn range(&self, values: impl Iterator<Item = f64>, headroom: f64) -> Range<f64> {
        let positions: Vec<f64> = values.map(|value| self.position(value)).collect();
        let low = positions.iter().copied().reduce(f64::min).unwrap_or_default().floor();
        let high = positions.iter().copied().reduce(f64::max).unwrap_or_default();
        match self {
            Scale::Linear => 0.0..(high * headroom).max(1.0),
            Scale::Logarithmic | Scale::Steps(_) => low..high.ceil().max(low + 1.0),
        }
    }

    fn position(&self, value: f64) -> f64 {
        match self {
            Scale::Linear => value,
            Scale::Logarithmic => value.max(LOGARITHMIC_MIN).log10(),
            Scale::Steps(steps) => steps.partition_point(|step| *step < value) as f64,
        }
    }

    fn labels_max(&self, range: &Range<f64>) -> usize {
        match self {
            Scale::Linear => LABELS_MAX,
            // One for each whole position.
            _ => (0..).take_while(|step| range.start + f64::from(*step) <= range.end).count(),
        }
    }

    fn label(&self, position: f64) -> String {
        match self {
            Scale::Linear => number(position),
            Scale::Logarithmic => number(10_f64.powf(position)),
            Scale::Steps(steps) => {
                let step = steps.iter().find(|step| (self.position(**step) - position).abs() < 0.01);
                step.copied().map(number).unwrap_or_default()
            }
        }
    }
}
