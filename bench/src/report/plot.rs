//! The line chart of the reports, as SVG.

use super::axis::Axis;
use super::text::{escape, wrap};
use super::units;

/// The style sheet has this many colours for lines, from the palette of Okabe and Ito.
const COLOURS: usize = 6;
/// In pixels: the width of an image, and the edges of the area that holds the lines.
pub(super) const WIDTH: f64 = 720.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 524.0;
const TOP: f64 = 54.0;
const BOTTOM_MIN: f64 = 296.0;
/// The approximate size of a character, in pixels.
const LETTER_WIDTH: f64 = 6.6;
const LINE_HEIGHT: f64 = 14.0;
/// A line's name wraps after this many characters.
const NAME_LETTERS: usize = 26;

pub(super) struct Chart {
    pub(super) title: String,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) lines: Vec<Series>,
    /// Whether each point has a dot, whose tooltip is its value.
    pub(super) has_markers: bool,
}

/// One line of a chart.
pub(super) struct Series {
    pub(super) name: String,
    /// A baseline is grey and dashed.
    pub(super) is_floor: bool,
    /// Finite values in the units of the axes, ascending in x.
    pub(super) points: Vec<(f64, f64)>,
}

/// An SVG file around `body`. It has its own background, because the page around it may have any colour.
pub(super) fn image(title: &str, height: f64, body: &str) -> String {
    let (style, title) = (include_str!("image.css"), escape(title));
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img">
<title>{title}</title><style>{style}</style><rect class="card" width="100%" height="100%" rx="8"/>
<text class="title" x="12" y="22">{title}</text>
{body}</svg>
"#
    )
}

/// `anchor` is `start`, `middle` or `end`.
pub(super) fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{}</text>"#, escape(text))
}

impl Chart {
    /// Draws each line with its name at its end. The chart grows until all names fit.
    pub(super) fn draw(&self) -> String {
        let end = |line: &Series| line.points.last().map_or(0.0, |point| point.1);
        let mut lines: Vec<_> = self.lines.iter().zip(self.classes()).collect();
        lines.retain(|(line, _)| !line.points.is_empty());
        lines.sort_by(|one, other| end(other.0).total_cmp(&end(one.0)));
        let names: Vec<_> = lines.iter().map(|(line, _)| wrap(&line.name, NAME_LETTERS)).collect();
        let heights: Vec<f64> = names.iter().map(|name| name.len() as f64 * LINE_HEIGHT + 6.0).collect();
        let bottom = BOTTOM_MIN.max(TOP + heights.iter().sum::<f64>());
        let ends: Vec<f64> = lines.iter().map(|(line, _)| self.y_at(end(line), bottom)).collect();
        let centres = apart(&ends, &heights, TOP, bottom);
        let mut body = self.axes(bottom);
        for (((line, class), name), centre) in lines.iter().zip(&names).zip(centres) {
            body += &format!(r#"<g class="{class}">{}</g>"#, self.line(line, bottom, centre));
            for (row, text) in name.iter().enumerate() {
                let y = centre + 4.0 + (row as f64 - (name.len() - 1) as f64 / 2.0) * LINE_HEIGHT;
                body += &label(RIGHT + 18.0, y, "start", text);
            }
        }
        image(&self.title, bottom + 52.0, &body)
    }

    /// Each line's CSS class. Baselines use up no colour.
    fn classes(&self) -> Vec<String> {
        let mut colours = (0..COLOURS).cycle();
        let class = |line: &Series| {
            if line.is_floor { "floor".to_owned() } else { format!("c{}", colours.next().unwrap_or(0)) }
        };
        self.lines.iter().map(class).collect()
    }

    fn x_at(&self, value: f64) -> f64 {
        LEFT + self.x.place(value) * (RIGHT - LEFT)
    }

    fn y_at(&self, value: f64, bottom: f64) -> f64 {
        bottom - self.y.place(value) * (bottom - TOP)
    }

    /// The grid and its labels. A tick's label is left out if it would overlap the previous one.
    fn axes(&self, bottom: f64) -> String {
        let mut out = label(12.0, TOP - 12.0, "start", &self.y.label);
        out += &label((LEFT + RIGHT) / 2.0, bottom + 40.0, "middle", &self.x.label);
        let (mut free_from, mut free_to) = (f64::NEG_INFINITY, f64::INFINITY);
        for (value, text) in &self.x.ticks {
            let (x, half) = (self.x_at(*value), text.chars().count() as f64 * LETTER_WIDTH / 2.0);
            out += &format!(r#"<path class="grid" d="M{x:.1} {TOP}V{bottom}"/>"#);
            if x - half > free_from {
                out += &label(x, bottom + 18.0, "middle", text);
                free_from = x + half + 6.0;
            }
        }
        for (value, text) in &self.y.ticks {
            let y = self.y_at(*value, bottom);
            out += &format!(r#"<path class="grid" d="M{LEFT} {y:.1}H{RIGHT}"/>"#);
            if y + LINE_HEIGHT < free_to {
                out += &label(LEFT - 8.0, y + 4.0, "end", text);
                free_to = y;
            }
        }
        out + &format!(r#"<path class="axis" d="M{LEFT} {bottom}H{RIGHT}"/>"#)
    }

    /// A line, its markers, and the leader from its end to its name at `name_y`.
    fn line(&self, line: &Series, bottom: f64, name_y: f64) -> String {
        let (mut path, mut markers, mut end) = (String::new(), String::new(), String::new());
        for &(along, value) in &line.points {
            let (x, y) = (self.x_at(along), self.y_at(value, bottom));
            end = format!("{x:.1} {y:.1} ");
            path += &end;
            if self.has_markers {
                let tip = units::short(value);
                markers += &format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="4"><title>{tip}</title></circle>"#);
            }
        }
        let leader = format!(r#"<path class="leader" d="M{end}L{} {name_y:.1}h8"/>"#, RIGHT + 6.0);
        format!(r#"<path class="line" d="M{path}"/>{leader}{markers}"#)
    }
}

/// Moves boxes of `heights` from their `wanted` centres, which ascend, until none overlaps another.
fn apart(wanted: &[f64], heights: &[f64], top: f64, bottom: f64) -> Vec<f64> {
    let mut centres = wanted.to_vec();
    let mut edge = top;
    for (centre, height) in centres.iter_mut().zip(heights) {
        *centre = centre.max(edge + height / 2.0);
        edge = *centre + height / 2.0;
    }
    let mut edge = bottom;
    for (centre, height) in centres.iter_mut().zip(heights).rev() {
        *centre = centre.min(edge - height / 2.0);
        edge = *centre - height / 2.0;
    }
    centres
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_pushed_apart_and_stay_within() {
        let centres = apart(&[50.0, 51.0, 52.0, 99.0], &[14.0; 4], 0.0, 100.0);
        assert!(centres.windows(2).all(|two| two[1] - two[0] >= 14.0), "{centres:?}");
        assert!(centres[0] >= 7.0 && centres[3] <= 93.0, "{centres:?}");
        assert_eq!(apart(&[20.0, 80.0], &[14.0; 2], 0.0, 100.0), [20.0, 80.0]);
    }
}
