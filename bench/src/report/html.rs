//! A report as one self-contained HTML page without scripts.

use super::charts::charts;
use super::conditions::{build, conditions};
use super::costs::{COST_COLUMNS, cost_cells, cost_notes};
use super::grid::Column;
use super::table::{LATENCY_COLUMNS, QUICK_NOTE, RESULT_COLUMNS, latency_cells, result_cells};
use super::text::escape;
use crate::columns::Align;
use crate::result::Report;

/// The page of a report. It is well-formed XML too.
#[must_use]
pub(crate) fn html(report: &Report) -> String {
    let (style, build) = (include_str!("page.css"), escape(&build(&report.machine)));
    let quick = if report.effort.quick { QUICK_NOTE } else { "" };
    let conditions = conditions(report)
        .map(|(name, text)| format!("<div><dt>{name}</dt><dd>{}</dd></div>\n", escape(&text)))
        .concat();
    let charts: String = charts(report).iter().map(|(_, svg)| format!("<figure>{svg}</figure>\n")).collect();
    let mut columns = RESULT_COLUMNS.to_vec();
    columns.push(("id", Align::Left));
    let results = table(&columns, report.results().map(|it| [result_cells(&it), vec![it.id]].concat()));
    let costs = table(&COST_COLUMNS, report.costs.iter().map(cost_cells));
    let notes: String = cost_notes(report).iter().map(|note| format!("<p>{}</p>\n", escape(note))).collect();
    let latencies = table(&LATENCY_COLUMNS, report.curves.iter().map(latency_cells));
    format!(
        r#"<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8"/><meta name="viewport" content="width=device-width, initial-scale=1"/>
<title>Thalweg benchmark</title><style>{style}</style>
</head>
<body>
<h1>Thalweg benchmark</h1>
<p>{build}. <strong>{quick}</strong></p>
<dl>{conditions}</dl>
{charts}<h2>All results</h2>
<p>Each result is the median of its trials; ratios are computed within a trial. An open loop sends at a fixed
rate, so it counts stalls in full. A closed loop waits for acknowledgements, so a stall also pauses it.</p>
{costs}{notes}{results}{latencies}</body>
</html>
"#
    )
}

/// Empty if there are no rows.
fn table(columns: &[Column], rows: impl Iterator<Item = Vec<String>>) -> String {
    let row = |tag: &str, cells: Vec<String>| {
        let cells = cells.iter().zip(columns).map(|(text, column)| {
            let class = if column.1 == Align::Right { r#" class="number""# } else { "" };
            format!("<{tag}{class}>{}</{tag}>", escape(text))
        });
        format!("<tr>{}</tr>\n", cells.collect::<String>())
    };
    let body: String = rows.map(|cells| row("td", cells)).collect();
    if body.is_empty() {
        return body;
    }
    let head = row("th", columns.iter().map(|column| column.0.to_owned()).collect());
    format!("<div class=\"scroll\" tabindex=\"0\"><table>\n{head}{body}</table></div>\n")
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
            let page = html(&report).replace(r#"xmlns="http://www.w3.org/2000/svg""#, "");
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
        for want in ["append.wait.p50", "1.60x", "idle.cpu", ">99.99<", "appends in flight"] {
            assert!(page.contains(want), "{want}");
        }
        assert!(!page.contains("target") && !page.contains("falls short"));
        assert_eq!(page.matches("<figure>").count(), 3);
        assert!(page.contains("class=\"floor\""));
    }

    #[test]
    fn awkward_text_stays_text() {
        let page = html(&sample::awkward());
        assert!(!page.contains("<script>") && page.contains("&lt;script&gt;"));
        assert!(page.contains("&quot;") && page.contains("&amp;amp;"));
    }
}
