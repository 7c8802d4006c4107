//! A small chart of one result's trials.

use super::units;

/// Draws the trials in order. The chart spans at least a fifth of `middle`, so that noise looks flat.
pub(crate) fn sparkline(middle: f64, rounds: &[f64]) -> String {
    const WIDTH: f64 = 112.0;
    const HEIGHT: f64 = 24.0;
    const EDGE: f64 = 4.0;
    let known: Vec<(usize, f64)> = rounds
        .iter()
        .copied()
        .enumerate()
        .filter(|(_, value)| value.is_finite() && value.abs() < 1e300)
        .collect();
    if known.is_empty() || !middle.is_finite() {
        return units::NO_VALUE.into();
    }
    let least = known.iter().map(|(_, value)| *value).fold(f64::INFINITY, f64::min);
    let most = known.iter().map(|(_, value)| *value).fold(f64::NEG_INFINITY, f64::max);
    let (centre, span) = (f64::midpoint(least, most), (most - least).max(middle.abs() * 0.2).max(1e-300));
    let steps = (rounds.len() - 1).max(1) as f64;
    let at = |(nth, value): &(usize, f64)| {
        let nth = if rounds.len() == 1 { 0.5 } else { *nth as f64 / steps };
        let y = HEIGHT / 2.0 - (value - centre) / span * (HEIGHT - 2.0 * EDGE);
        (EDGE + nth * (WIDTH - 2.0 * EDGE), y)
    };
    let places: Vec<(f64, f64)> = known.iter().map(at).collect();
    let line: Vec<String> = places.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let dots: String =
        places.iter().map(|(x, y)| format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="1.8"/>"#)).collect();
    let line = line.join(" ");
    format!(
        r#"<svg class="spark" width="{WIDTH}" height="{HEIGHT}" role="img"
 aria-label="{} rounds"><polyline points="{line}"/>{dots}</svg>"#,
        rounds.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_are_not_finite_are_skipped() {
        assert_eq!(sparkline(f64::NAN, &[]), units::NO_VALUE);
        assert!(!sparkline(1.0, &[1.0]).contains("NaN"));
        assert!(!sparkline(1.0, &[1.0, f64::NAN, f64::INFINITY, 1.0]).contains("NaN"));
    }
}
