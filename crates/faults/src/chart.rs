//! A run as a picture: how much the job read, how far it was behind its input, and how old its visible
//! output was, over time, with the faults behind all (pure). Inline SVG without scripts; `html.rs` puts it
//! into the page.

use std::fmt::Write;

use crate::html::escape;
use crate::verdict::Happened;
use crate::watch::Sample;

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 466.0;
/// Where the time axis begins and ends.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 990.0;
/// Points of a line, at most.
const POINTS: usize = 460;
/// Samples of a point, at least: workers update their counters less often than they are looked at.
const SAMPLES: usize = 4;

/// A panel with one line.
struct Panel {
    top: f64,
    bottom: f64,
    title: &'static str,
    unit: &'static str,
    class: &'static str,
}

const READ: Panel =
    Panel { top: 60.0, bottom: 170.0, title: "Records read per second", unit: "", class: "read" };
const LAG: Panel = Panel {
    top: 206.0,
    bottom: 306.0,
    title: "Lag: records in the input that are not read yet",
    unit: "",
    class: "lag",
};
/// Takes the place of the lag, which says nothing where the input is paced.
const PUBLISHED: Panel = Panel { title: "Rows published by the run under faults", class: "published", ..LAG };
const AGE: Panel = Panel {
    top: 342.0,
    bottom: 442.0,
    title: "Age of the newest checkpoint: readers see output up to there",
    unit: " s",
    class: "age",
};

/// The family of a fault, which gives it its colour.
pub fn family(kind: &str) -> &'static str {
    match kind.split('-').next().unwrap_or_default() {
        "kill" => "kill",
        "pause" => "pause",
        "partition" | "one" | "delay" | "loss" | "slow" | "reset" => "network",
        "store" => "store",
        _ => "machine",
    }
}

/// Draws a run.
pub fn draw(samples: &[Sample], faults: &[Happened], took_ms: u64) -> String {
    let end = took_ms.max(1) as f64;
    let x = |at_ms: u64| LEFT + (RIGHT - LEFT) * at_ms as f64 / end;
    let mut svg = format!(
        "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" \
         aria-label=\"Records read, lag, and age of the newest checkpoint over time, with faults\">"
    );
    for (number, fault) in faults.iter().enumerate() {
        draw_fault(&mut svg, number + 1, fault, &x);
    }
    let read = buckets(samples, |bucket| {
        let records: u64 = bucket.iter().map(|sample| sample.records).sum();
        records as f64
    });
    // Records of a bucket, over the time that it took.
    let mut before = samples.first().map_or(0, |sample| sample.at_ms);
    let per_second = read.into_iter().map(|(at, records)| {
        let took = at.saturating_sub(std::mem::replace(&mut before, at)).max(250);
        (at, records * 1000.0 / took as f64)
    });
    draw_line(&mut svg, &READ, &per_second.collect::<Vec<_>>(), &x);
    draw_lag(&mut svg, samples, &x);
    let age = buckets(samples, |bucket| {
        bucket.iter().map(|sample| sample.output_age_ms).max().unwrap_or(0) as f64 / 1000.0
    });
    draw_line(&mut svg, &AGE, &age, &x);
    draw_time(&mut svg, took_ms, &x);
    svg + "</svg>"
}

fn draw_lag(svg: &mut String, samples: &[Sample], x: &dyn Fn(u64) -> f64) {
    if samples.iter().any(|sample| sample.published.is_some()) {
        let last = |bucket: &[Sample]| bucket.last().and_then(|sample| sample.published).unwrap_or(0) as f64;
        return draw_line(svg, &PUBLISHED, &buckets(samples, last), x);
    }
    if samples.iter().all(|sample| sample.lag_records.is_none()) {
        let (y, why) =
            ((LAG.top + LAG.bottom) / 2.0, "its input is neither written by this run nor in Kafka");
        let _ = write!(svg, "<text x=\"{LEFT}\" y=\"{y}\">The lag of this job is not known: {why}.</text>");
        return;
    }
    let most =
        |bucket: &[Sample]| bucket.iter().filter_map(|sample| sample.lag_records).max().unwrap_or(0) as f64;
    draw_line(svg, &LAG, &buckets(samples, most), x);
}

/// At most so many values as there is room for, each with the time of its last sample.
fn buckets(samples: &[Sample], value: impl Fn(&[Sample]) -> f64) -> Vec<(u64, f64)> {
    let size = samples.len().div_ceil(POINTS).max(SAMPLES);
    let of_bucket = |bucket: &[Sample]| Some((bucket.last()?.at_ms, value(bucket)));
    samples.chunks(size).filter_map(of_bucket).collect()
}

/// A band from the beginning of the fault to its end, through all panels.
fn draw_fault(svg: &mut String, number: usize, fault: &Happened, x: &dyn Fn(u64) -> f64) {
    let (from, family) = (x(fault.began_ms), family(fault.kind));
    let width = (x(fault.ended_ms) - from).max(1.5);
    let (kind, target) = (fault.kind, escape(&fault.target));
    let (top, height) = (READ.top, AGE.bottom - READ.top);
    // Neighbours do not write over each other, nor over the title.
    let label = READ.top - 26.0 - 12.0 * (number % 2) as f64;
    let _ = write!(
        svg,
        "<g class=\"fault {family}\"><title>{number}. {kind}: {target}</title>\
         <rect x=\"{from:.1}\" y=\"{top}\" width=\"{width:.1}\" height=\"{height}\"/>\
         <text x=\"{from:.1}\" y=\"{label}\">{number}</text></g>"
    );
}

fn draw_line(svg: &mut String, panel: &Panel, points: &[(u64, f64)], x: &dyn Fn(u64) -> f64) {
    let Panel { top, bottom, title, unit, class } = panel;
    let most = nice(points.iter().map(|(_, value)| *value).fold(0.0, f64::max));
    for share in [0.0, 0.5, 1.0] {
        let (y, value) = (bottom - (bottom - top) * share, most * share);
        let digits = usize::from(value.fract() != 0.0);
        let _ = write!(
            svg,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y}\" y2=\"{y}\"/>\
             <text class=\"axis\" x=\"{}\" y=\"{}\" text-anchor=\"end\">{value:.digits$}{unit}</text>",
            LEFT - 6.0,
            y + 4.0
        );
    }
    let path: Vec<String> = points
        .iter()
        .map(|(at, value)| format!("{:.1},{:.1}", x(*at), bottom - (bottom - top) * value / most))
        .collect();
    let title_y = top - 8.0;
    let _ = write!(
        svg,
        "<polyline class=\"{class}\" points=\"{}\"/>\
         <text class=\"title\" x=\"{LEFT}\" y=\"{title_y}\">{title}</text>",
        path.join(" ")
    );
}

/// Seconds or minutes below the panels.
fn draw_time(svg: &mut String, took_ms: u64, x: &dyn Fn(u64) -> f64) {
    let steps = [5, 10, 30, 60, 300, 600, 1800, 3600];
    let fits = |step: &u64| took_ms / 1000 / step <= 12;
    let step = steps.into_iter().find(fits).unwrap_or(7200);
    for at in (0..=took_ms / 1000).step_by(step as usize) {
        let text = if step < 60 { format!("{at} s") } else { format!("{} min", at / 60) };
        let _ = write!(
            svg,
            "<text class=\"axis\" x=\"{:.1}\" y=\"{}\" text-anchor=\"middle\">{text}</text>",
            x(at * 1000),
            HEIGHT - 1.0
        );
    }
}

/// The next number above that is easy to read.
fn nice(value: f64) -> f64 {
    let unit = 10f64.powf(value.max(0.1).log10().floor());
    [1.0, 2.0, 4.0, 5.0, 10.0]
        .into_iter()
        .map(|factor| factor * unit)
        .find(|nice| *nice >= value)
        .unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_end_at_readable_numbers() {
        assert_eq!([0.0, 3.2, 41.0, 500.0, 730.0].map(nice), [0.1, 4.0, 50.0, 500.0, 1000.0]);
    }

    #[test]
    fn long_runs_are_drawn_with_few_points() {
        let sample = |at: u64| Sample {
            at_ms: at * 250,
            records: 500,
            lag_records: Some(at % 900),
            output_age_ms: at % 7 * 100,
            published: None,
        };
        let samples: Vec<Sample> = (0..14_400).map(sample).collect();
        let fault = Happened {
            kind: "kill-worker",
            target: "a < b".to_owned(),
            began_ms: 1000,
            ended_ms: 2000,
            gap_ms: 0,
            recovered_ms: None,
        };
        let svg = draw(&samples, &[fault], 3_600_000);
        assert!(svg.len() < 30_000, "{}", svg.len());
        assert!(svg.contains("1. kill-worker: a &lt; b") && svg.contains("60 min"));
        assert!(svg.contains("<polyline class=\"lag\""));
    }
}
