//! The tables of a report: a rule below the header, and a first column that wraps.

use super::text::wrap;
use crate::columns::{self, Align, GAP};

/// Most characters in a line of a report.
pub(crate) const WIDTH_MAX: usize = 110;
/// The first column keeps at least this, even if a line then is longer than [`WIDTH_MAX`].
const FIRST_MIN: usize = 16;

/// A column's header and alignment.
pub(crate) type Column = (&'static str, Align);

/// Formats `rows` for a terminal. The first column wraps at [`WIDTH_MAX`]. Empty if there are no rows.
pub(crate) fn grid(columns: &[Column], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header: Vec<String> = columns.iter().map(|column| column.0.to_owned()).collect();
    let width = |at: usize| columns::width(rows, at).max(header[at].chars().count());
    let mut widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let others: usize = widths[1..].iter().map(|width| width + GAP).sum();
    widths[0] = widths[0].min(WIDTH_MAX.saturating_sub(others).max(FIRST_MIN));
    let rule: Vec<String> = widths.iter().map(|width| "─".repeat(*width)).collect();
    let mut lines: Vec<Vec<String>> = Vec::new();
    for row in [&header, &rule].into_iter().chain(rows) {
        let mut wrapped = wrap(&row[0], widths[0]).into_iter();
        lines.push(wrapped.next().into_iter().chain(row[1..].iter().cloned()).collect());
        lines.extend(wrapped.map(|rest| vec![rest]));
    }
    columns::format(&columns.iter().map(|column| column.1).collect::<Vec<_>>(), &lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_column_wraps_and_the_others_line_up() {
        let row = |first: &str, second: &str| vec![first.to_owned(), second.to_owned()];
        let long = "word ".repeat(40);
        let text =
            grid(&[("what", Align::Left), ("value", Align::Right)], &[row(&long, "1"), row("b", "100")]);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
        let ends: Vec<_> = text.lines().filter(|line| line.ends_with(['1', '0', 'e'])).collect();
        assert_eq!(ends.len(), 3, "{text}");
        assert!(ends.iter().all(|line| line.chars().count() == ends[0].chars().count()), "{text}");
        assert_eq!(grid(&[("what", Align::Left)], &[]), "");
    }
}
