//! A chart of the throughput relative to the best peer: each load's median, and the range of its trials.

use super::axis::Axis;
use super::plot::{WIDTH, image, label};
use super::text::escape;
use crate::result::{Figure, Unit};

const TITLE: &str = "Thalweg's throughput / the best peer's: median and range of the trials";
/// In pixels.
const LABELS_WIDTH: f64 = 290.0;
const BARS_WIDTH: f64 = 300.0;
const ROW_HEIGHT: f64 = 28.0;
const TOP: f64 = 36.0;

/// None if no figure compares the throughput with a peer's.
pub(super) fn ratios_image(figures: &[Figure]) -> Option<String> {
    let is_shown = |it: &&Figure| {
        let has_values = it.rounds.iter().chain([&it.value]).all(|value| value.is_finite());
        it.unit == Unit::RateRatio && it.id.ends_with(".of_peer") && has_values
    };
    let figures = Vec::from_iter(figures.iter().filter(is_shown));
    let most = figures.iter().map(|figure| range(figure).1).reduce(f64::max)?;
    let axis = Axis::from_zero("", most.max(1.0));
    let x = |ratio| LABELS_WIDTH + BARS_WIDTH * axis.place(ratio);
    let rows: String = figures.iter().zip(0..).map(|(figure, index)| row(figure, index, x)).collect();
    let (level, bottom) = (x(1.0), TOP + ROW_HEIGHT * figures.len() as f64);
    let baseline = format!(r#"<path class="line floor" d="M{level:.1} {TOP}V{bottom}"/>"#);
    let body = [rows, baseline, label(level, bottom + 16.0, "middle", "the best peer")].concat();
    Some(image(TITLE, bottom + ROW_HEIGHT, &body))
}

fn range(figure: &Figure) -> (f64, f64) {
    figure.rounds.iter().fold((figure.value, figure.value), |(low, high), it| (low.min(*it), high.max(*it)))
}

fn row(figure: &Figure, index: u32, x: impl Fn(f64) -> f64) -> String {
    let (y, (low, high), median) = (TOP + ROW_HEIGHT * (f64::from(index) + 0.5), range(figure), figure.value);
    let load = escape(figure.what.split(':').next().unwrap_or_default());
    let (colour, [from, at, to]) = (if median < 1.0 { "c4" } else { "c0" }, [low, median, high].map(x));
    format!(
        r#"<text x="12" y="{y}" dy="4">{load}</text><path class="grid" d="M{LABELS_WIDTH} {y}h{BARS_WIDTH}"/>
<g class="{colour}"><path class="line" d="M{from:.1} {y}H{to:.1}"/><circle cx="{at:.1}" cy="{y}" r="4"/></g>
<text x="{WIDTH}" dx="-12" y="{y}" dy="4" text-anchor="end">{median:.2} ({low:.2}–{high:.2})</text>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    #[test]
    fn each_ratio_to_a_peer_is_drawn_with_its_median_and_range() {
        let mut report = sample::report();
        report.figure("unknown.of_peer", "no trial", Unit::RateRatio, &[]);
        assert_eq!(ratios_image(&report.figures), None);
        report.figure("two.of_peer", "<2> threads: throughput", Unit::RateRatio, &[0.9, 0.5, 0.6]);
        let image = ratios_image(&report.figures).unwrap();
        assert!(image.contains(">&lt;2&gt; threads<") && image.contains("0.60 (0.50–0.90)"), "{image}");
    }
}
