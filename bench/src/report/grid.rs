//! The tables of a report: a rule below the header, and a first column that wraps.

use super::text::wrap;
use crate::columns::{self, Align, GAP};

/// Most characters in a line of a report.
pub(crate) const WIDTH_MAX: usize = 110;
/// The first column keeps at least this, even if a line then is longer than [`WIDTH_MAX`].
const FIRST_MIN: usize = 16;

/// A column: its head, and whether it is pushed to the right, as numbers are.
pub(crate) struct Column(pub(crate) &'static str, pub(crate) bool);

/// Rows below their heads. The first column wraps so that no line is over [`WIDTH_MAX`]; empty without
/// rows.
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
    let align = |column: &Column| if column.1 { Align::Right } else { Align::Left };
    columns::format(&columns.iter().map(align).collect::<Vec<_>>(), &lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_column_wraps_and_the_others_line_up() {
        let row = |first: &str, second: &str| vec![first.to_owned(), second.to_owned()];
        let long = "word ".repeat(40);
        let text = grid(&[Column("what", false), Column("value", true)], &[row(&long, "1"), row("b", "100")]);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
        let ends: Vec<_> = text.lines().filter(|line| line.ends_with(['1', '0', 'e'])).collect();
        assert_eq!(ends.len(), 3, "{text}");
        assert!(ends.iter().all(|line| line.chars().count() == ends[0].chars().count()), "{text}");
        assert_eq!(grid(&[Column("what", false)], &[]), "");
    }
}
