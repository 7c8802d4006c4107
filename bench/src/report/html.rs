//! A report as one self-contained HTML page without scripts, for desktops, phones and print.

use super::axis::Axis;
use super::conditions::{build, conditions, samples};
use super::plot::{Chart, Drawn, Look};
use super::sparkline::sparkline;
use super::table::loop_word;
use super::text::escape;
use super::units;
use crate::result::{Curve, Figure, Report, Sweep};

const STYLE: &str = include_str!("page.css");
/// The suffix of a baseline's id.
const FLOOR: &str = "floor";
/// Quantiles with a marker, and their names.
const MARKED: [(f64, &str); 5] =
    [(0.5, "p50"), (0.9, "p90"), (0.99, "p99"), (0.999, "p99.9"), (0.9999, "p99.99")];

/// The page of a report. It is well-formed XML too.
#[must_use]
pub fn html(report: &Report) -> String {
    let parts = [head(report), latencies(&report.curves), sweeps(&report.sweeps)];
    format!(
        r#"<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8"/>
<meta name="viewport" content="width=device-width, initial-scale=1"/>
<title>Thalweg benchmark</title>
<style>
{STYLE}</style>
</head>
<body>
<main>
{}{}</main>
</body>
</html>
"#,
        parts.concat(),
        figures(report)
    )
}

fn head(report: &Report) -> String {
    let mut list = String::new();
    for condition in conditions(report) {
        let (name, text) = (condition.name, escape(&condition.text));
        list += &format!("<div><dt>{name}</dt><dd>{text}</dd></div>\n");
    }
    let summary = summary(report);
    let build = escape(&build(&report.machine));
    format!(
        r#"<header>
<h1>Thalweg benchmark</h1>
<p class="build">{build}</p>
<p class="summary">{summary}</p>
<dl>
{list}</dl>
</header>
"#
    )
}

fn summary(report: &Report) -> String {
    let mut out =
        String::from("Each result is the median of its trials; ratios are computed within a trial.");
    if report.effort.quick {
        out += " <strong>This was a quick run: good for an overview, too noisy to quote.</strong>";
    }
    out
}

/// Groups of curves in the order of their first.
fn groups(curves: &[Curve]) -> Vec<(&str, Vec<&Curve>)> {
    let mut groups: Vec<(&str, Vec<&Curve>)> = Vec::new();
    for curve in curves {
        match groups.iter_mut().find(|(name, _)| *name == curve.group) {
            Some((_, of_group)) => of_group.push(curve),
            None => groups.push((&curve.group, vec![curve])),
        }
    }
    groups
}

fn latencies(curves: &[Curve]) -> String {
    if curves.is_empty() {
        return String::new();
    }
    let charts: String = groups(curves).into_iter().map(|(name, curves)| group(name, &curves)).collect();
    format!(
        r#"<section>
<h2>Latency</h2>
<p class="note">Lower is better. Each step to the right adds a nine to the percentile. An open loop sends at
a fixed rate and measures from when each append was due, so it counts stalls in full. A closed loop waits for
acknowledgements, so a stall also pauses the load.</p>
{charts}</section>
"#
    )
}

fn group(name: &str, curves: &[&Curve]) -> String {
    let looks = curve_looks(curves);
    let chart = latency_chart(name, curves).map(|chart| chart.draw()).unwrap_or_default();
    let mut rows = String::new();
    for (curve, look) in curves.iter().zip(&looks) {
        let times = [curve.p50_ns, curve.p99_ns, curve.p999_ns, curve.max_ns];
        let times: String = times.map(|ns| format!("<td>{}</td>", units::time(ns as f64))).concat();
        let (what, load) = (escape(&curve.what), loop_word(curve.load));
        rows += &format!(
            r#"<tr><th scope="row">{}{what} <span class="loop">{load} loop</span></th>
{times}<td class="samples">{}</td></tr>
"#,
            look.swatch(),
            samples(curve.count)
        );
    }
    let name = escape(if name.is_empty() { "latency" } else { name });
    format!(
        r#"<figure>
<figcaption>{name}</figcaption>
{chart}
<div class="scroll" tabindex="0" role="region" aria-label="{name}, percentiles"><table>
<thead><tr><th scope="col">curve</th><th scope="col">p50</th><th scope="col">p99</th>
<th scope="col">p99.9</th><th scope="col">max</th><th scope="col" class="samples">samples</th></tr></thead>
<tbody>
{rows}</tbody>
</table></div>
</figure>
"#
    )
}

/// Gives baselines their own style, and each other line the next colour.
fn looks(floors: impl Iterator<Item = bool>) -> Vec<Look> {
    let mut nth = 0;
    let mut look = |floor| {
        if floor {
            return Look::Floor;
        }
        nth += 1;
        Look::Nth(nth - 1)
    };
    floors.map(&mut look).collect()
}

/// A curve over `1/(1 - quantile)`, in µs. The quantile 1 is drawn where one sample of all is left.
fn drawn_curve(curve: &Curve, look: Look) -> Drawn {
    let end = (curve.count as f64).max(2.0);
    let place = |quantile: f64| (1.0 / (1.0 - quantile)).min(end);
    let us = |ns: u64| (ns as f64 / 1e3).max(1e-3);
    let known = || curve.points.iter().filter(|(quantile, _)| (0.0..=1.0).contains(quantile));
    let mut points: Vec<(f64, f64)> = known().map(|(quantile, ns)| (place(*quantile), us(*ns))).collect();
    points.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.total_cmp(&other.1)));
    let mark = |(quantile, name): (f64, &str)| {
        let (_, ns) = known().find(|(reached, _)| *reached >= quantile)?;
        let drawn = 1.0 / (1.0 - quantile);
        let said = format!("{}: {name} {}", curve.what, units::time(*ns as f64));
        (drawn <= end).then_some(((drawn, us(*ns)), said))
    };
    let mut marks: Vec<_> = MARKED.into_iter().filter_map(mark).collect();
    let last =
        points.last().map(|at| (*at, format!("{}: max {}", curve.what, units::time(curve.max_ns as f64))));
    marks.extend(last);
    Drawn { name: curve.what.clone(), look, points, marks }
}

fn curve_looks(curves: &[&Curve]) -> Vec<Look> {
    looks(curves.iter().map(|curve| curve.id.ends_with(FLOOR)))
}

/// The page's latency charts, in order, each as an SVG file.
pub(super) fn latency_images(curves: &[Curve]) -> Vec<String> {
    groups(curves)
        .iter()
        .filter_map(|(name, curves)| Some(latency_chart(name, curves)?.image(name)))
        .collect()
}

fn latency_chart(name: &str, curves: &[&Curve]) -> Option<Chart> {
    let mut lines: Vec<Drawn> =
        curves.iter().zip(curve_looks(curves)).map(|(curve, look)| drawn_curve(curve, look)).collect();
    // The floor lies beneath what is measured against it.
    lines.sort_by_key(|line| line.look != Look::Floor);
    let all = || lines.iter().flat_map(|line| &line.points);
    let most_x = all().map(|(x, _)| *x).reduce(f64::max)?;
    let (least, most) = (all().map(|(_, y)| *y).reduce(f64::min)?, all().map(|(_, y)| *y).reduce(f64::max)?);
    let tick = |us: f64| match us {
        ..1e3 => format!("{} µs", units::short(us)),
        1e3..1e6 => format!("{} ms", units::short(us / 1e3)),
        _ => format!("{} s", units::short(us / 1e6)),
    };
    Some(Chart {
        title: format!("{name}: latency by percentile"),
        x: Axis::percentiles(most_x),
        y: Axis::log_around("latency", least, most, tick),
        lines,
    })
}

fn sweeps(sweeps: &[Sweep]) -> String {
    let charts: String = sweeps.iter().filter_map(sweep).collect();
    if charts.is_empty() { charts } else { format!("<section>\n<h2>Throughput</h2>\n{charts}</section>\n") }
}

fn sweep(sweep: &Sweep) -> Option<String> {
    let chart = sweep_chart(sweep)?;
    let key = |line: &Drawn| format!("<li>{}{}</li>", line.look.swatch(), escape(&line.name));
    let legend: String = chart.lines.iter().map(key).collect();
    let (what, chart) = (escape(&sweep.what), chart.draw());
    Some(format!(
        "<figure>\n<figcaption>{what}</figcaption>\n{chart}\n<ul class=\"legend\">{legend}</ul>\n</figure>\n"
    ))
}

/// Each sweep as an SVG file.
pub(super) fn sweep_images(sweeps: &[Sweep]) -> impl Iterator<Item = String> {
    sweeps.iter().filter_map(|sweep| Some(sweep_chart(sweep)?.image(&sweep.what)))
}

/// `None` if no point of the sweep can be drawn.
fn sweep_chart(sweep: &Sweep) -> Option<Chart> {
    let looks = looks(sweep.lines.iter().map(|line| line.name.to_lowercase().ends_with(FLOOR)));
    let lines = sweep.lines.iter().zip(looks).map(|(line, look)| {
        let known = line.points.iter().copied().filter(|(x, y)| x.is_finite() && *x > 0.0 && y.is_finite());
        let points: Vec<(f64, f64)> = known.collect();
        let said = |x, y| {
            format!("{}: {} {} at {} {}", line.name, units::short(y), sweep.y, units::short(x), sweep.x)
        };
        let marks = points.iter().map(|(x, y)| ((*x, *y), said(*x, *y))).collect();
        Drawn { name: line.name.clone(), look, points, marks }
    });
    let lines: Vec<Drawn> = lines.collect();
    let all = || lines.iter().flat_map(|line| &line.points);
    let (least, most) = (all().map(|(x, _)| *x).reduce(f64::min)?, all().map(|(x, _)| *x).reduce(f64::max)?);
    let y = Axis::from_zero(&sweep.y, all().map(|(_, y)| *y).reduce(f64::max)?);
    let x = Axis::powers_of_two(&sweep.x, least, most);
    let title = format!("{}: {} over {}", sweep.what, sweep.y, sweep.x);
    Some(Chart { title, x, y, lines })
}

fn figures(report: &Report) -> String {
    let all: String = report.results().map(|result| figure(&result)).collect();
    if all.is_empty() {
        return all;
    }
    format!(
        r#"<section>
<h2>All results</h2>
<p class="note">Trials are drawn in order. Each chart spans at least a fifth of its median, so that small
variations are not exaggerated.</p>
<div class="scroll" tabindex="0" role="region" aria-label="all results"><table class="figures">
<thead><tr><th scope="col">result</th><th scope="col">median</th><th scope="col">trials</th>
<th scope="col">range</th></tr></thead>
<tbody>
{all}</tbody>
</table></div>
</section>
"#
    )
}

fn figure(Figure { id, what, unit, value, rounds }: &Figure) -> String {
    format!(
        "<tr><th scope=\"row\">{}<code>{}</code></th><td>{}</td><td>{}</td><td>{}</td></tr>\n",
        escape(what),
        escape(id),
        units::text(*unit, *value),
        sparkline(*value, rounds),
        units::spread(*unit, rounds)
    )
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    /// Every tag that is opened is closed, in order.
    #[track_caller]
    fn check_well_formed(page: &str) {
        let mut open = Vec::new();
        for tag in page.split('<').skip(1) {
            let (tag, _) = tag.split_once('>').expect("a tag has an end");
            let name = tag.split([' ', '/']).find(|part| !part.is_empty()).unwrap_or_default();
            if tag.starts_with('/') {
                assert_eq!(open.pop(), Some(name), "…{tag}");
            } else if !tag.ends_with('/') && !tag.starts_with('!') {
                open.push(name);
            }
        }
        assert!(open.is_empty(), "{open:?}");
    }

    #[test]
    fn the_page_is_self_contained_and_well_formed() {
        for report in [sample::report(), sample::awkward(), Report::new(Default::default(), sample::EFFORT)] {
            let page = html(&report);
            check_well_formed(&page);
            for elsewhere in ["http:", "https:", "src=", "@import", "<link", "<script", "NaN", "Infinity"] {
                assert!(!page.contains(elsewhere), "{elsewhere}");
            }
            assert!(!page.contains("url("));
        }
    }

    #[test]
    fn the_page_shows_every_result_without_a_grade() {
        let page = html(&sample::report());
        for want in ["append.wait.p50", "1.60x", "idle.cpu", "99.99", "appends in flight"] {
            assert!(page.contains(want), "{want}");
        }
        assert!(!page.contains("target") && !page.contains("falls short"));
        assert_eq!(page.matches("<figure>").count(), 3);
        assert!(page.contains("class=\"floor\""));
    }

    #[test]
    fn latency_images_are_well_formed_and_escape_their_text() {
        for report in [sample::report(), sample::awkward()] {
            let images = latency_images(&report.curves);
            assert!(!images.is_empty());
            for image in images {
                check_well_formed(&image);
                assert!(!image.contains("<script") && !image.contains("NaN"), "{image}");
            }
        }
    }

    #[test]
    fn awkward_text_stays_text() {
        let page = html(&sample::awkward());
        assert!(!page.contains("<script>") && page.contains("&lt;script&gt;"));
        assert!(page.contains("&quot;") && page.contains("&amp;amp;"));
    }
}
