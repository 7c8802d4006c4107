//! The table printer for terminals, used by the benchmark reports, the soak test and the CLI.

/// Spaces between two columns.
pub(crate) const GAP: usize = 2;

/// Where a column puts cells that are narrower than it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Align {
    /// For text.
    Left,
    /// For numbers.
    Right,
}

/// Formats `rows` as one line each, with one column for each entry of `aligns`. The caller supplies the
/// header as the first row, and escapes control characters.
#[must_use]
pub fn format(aligns: &[Align], rows: &[impl AsRef<[String]>]) -> String {
    let widths: Vec<usize> = (0..aligns.len()).map(|column| width(rows, column)).collect();
    let mut out = String::new();
    for row in rows {
        let cells = row.as_ref().iter().zip(&widths).zip(aligns).map(|((cell, width), align)| {
            // Not `{:width$}`, which panics for widths over 65,535.
            let padding = " ".repeat(width - cell.chars().count());
            match align {
                Align::Left => format!("{cell}{padding}"),
                Align::Right => format!("{padding}{cell}"),
            }
        });
        out += cells.collect::<Vec<_>>().join(&" ".repeat(GAP)).trim_end();
        out.push('\n');
    }
    out
}

/// Characters in the widest cell of `column`.
pub(crate) fn width(rows: &[impl AsRef<[String]>], column: usize) -> usize {
    rows.iter().filter_map(|row| row.as_ref().get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_whatever_their_width() {
        let aligns = [Align::Left, Align::Right];
        let rows = [vec!["größe".to_owned(), "1".into()], vec!["b".into(), "100".into()], vec!["c".into()]];
        assert_eq!(format(&aligns, &rows), "größe    1\nb      100\nc\n");
        let wide = format(&aligns, &[["x".repeat(70_000), "1".into()], ["y".into(), "2".into()]]);
        assert!(wide.lines().all(|line| line.len() == 70_003));
    }
}
