//! Draws ratios as bars on a logarithmic scale, so that 2 and 1/2 are equally far from 1.

use std::fmt::Write;

use crate::report::Row;

const WIDTH: f64 = 860.0;
const LABEL_WIDTH: f64 = 330.0;
const VALUE_WIDTH: f64 = 60.0;
const BAR_HEIGHT: f64 = 16.0;
const ROW_HEIGHT: f64 = 22.0;
const TOP: f64 = 56.0;
const BOTTOM: f64 = 34.0;
const FASTER_COLOR: &str = "#2a7f62";
const SLOWER_COLOR: &str = "#b5483a";
/// The scale always shows at least a quarter to four times.
const MIN_DOUBLINGS: f64 = 2.0;

/// Where a ratio lies on the scale that covers all rows.
struct Scale {
    /// The number of doublings to the left and right of the ratio 1.
    doublings_left: f64,
    doublings_right: f64,
}

impl Scale {
    fn of(rows: &[Row]) -> Scale {
        let furthest = rows.iter().map(|row| row.ratio().log2().abs()).fold(MIN_DOUBLINGS, f64::max);
        Scale { doublings_left: furthest.ceil(), doublings_right: furthest.ceil() }
    }

    /// Returns a scale that extends to the left of 1 only as far as a bar does.
    fn fitted_to_bars(bars: &[(String, f64)]) -> Scale {
        let furthest =
            |sign: f64, least| bars.iter().map(|(_, ratio)| sign * ratio.log2()).fold(least, f64::max).ceil();
        Scale { doublings_left: furthest(-1.0, 0.0), doublings_right: furthest(1.0, MIN_DOUBLINGS) }
    }

    fn x(&self, ratio: f64) -> f64 {
        let part = (ratio.log2() + self.doublings_left) / (self.doublings_left + self.doublings_right);
        LABEL_WIDTH + part * (WIDTH - LABEL_WIDTH - VALUE_WIDTH)
    }

    fn ticks(&self) -> impl Iterator<Item = f64> {
        (-self.doublings_left as i32..=self.doublings_right as i32).map(|n| f64::from(n).exp2())
    }
}

pub fn svg(rows: &[Row]) -> String {
    let bars: Vec<_> = rows.iter().map(|row| (label(row), row.ratio())).collect();
    draw("kube-store against etcd: how many times better", &Scale::of(rows), &bars)
}

fn label(row: &Row) -> String {
    let plural = |n: usize| if n == 1 { "" } else { "s" };
    format!(
        "{}, {} client{}, {} member{}",
        row.kind.name,
        row.clients,
        plural(row.clients),
        row.members,
        plural(row.members)
    )
}

/// Draws one bar for each label and ratio.
pub fn ratio_chart(title: &str, bars: &[(String, f64)]) -> String {
    draw(&escaped(title), &Scale::fitted_to_bars(bars), bars)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn draw(title: &str, scale: &Scale, bars: &[(String, f64)]) -> String {
    let bottom = TOP + bars.len() as f64 * ROW_HEIGHT;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
         <text x=\"12\" y=\"24\" font-size=\"15\" font-weight=\"bold\">{title}</text>\n",
        height = bottom + BOTTOM,
    );
    for mark in scale.ticks() {
        axis(&mut svg, scale.x(mark), mark, bottom);
    }
    for (n, (label, ratio)) in bars.iter().enumerate() {
        bar(&mut svg, scale, label, *ratio, TOP + n as f64 * ROW_HEIGHT);
    }
    svg.push_str("</svg>\n");
    svg
}

fn axis(svg: &mut String, x: f64, mark: f64, bottom: f64) {
    let (stroke, top) = (if mark == 1.0 { "#333" } else { "#ddd" }, TOP - 8.0);
    let name = if mark < 1.0 { format!("1/{}", 1.0 / mark) } else { mark.to_string() };
    let y = bottom + 18.0;
    let line = format!("<line x1=\"{x:.1}\" y1=\"{top}\" x2=\"{x:.1}\" y2=\"{bottom}\" stroke=\"{stroke}\"/>");
    let text = format!("<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\" fill=\"#555\">{name}</text>");
    let _ = writeln!(svg, "{line}\n{text}");
}

fn bar(svg: &mut String, scale: &Scale, label: &str, ratio: f64, y: f64) {
    let (even, end) = (scale.x(1.0), scale.x(ratio));
    let (x, width) = (even.min(end), (end - even).abs().max(1.0));
    let fill = if ratio >= 1.0 { FASTER_COLOR } else { SLOWER_COLOR };
    let base = y + 12.0;
    let label = escaped(label);
    let value = even.max(end) + 6.0;
    let right = LABEL_WIDTH - 10.0;
    let texts = format!(
        "<text x=\"{right}\" y=\"{base}\" text-anchor=\"end\">{label}</text>\
         <text x=\"{value:.1}\" y=\"{base}\" font-weight=\"bold\">{ratio:.2}</text>"
    );
    let _ = writeln!(
        svg,
        "<rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{fill}\"/>{texts}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::row;

    #[test]
    fn a_fitted_scale_makes_room_for_losses() {
        let ticks = |ratio| Vec::from_iter(Scale::fitted_to_bars(&[(String::new(), ratio)]).ticks());
        assert_eq!(ticks(5.0), [1.0, 2.0, 4.0, 8.0]);
        assert_eq!(ticks(0.9), [0.5, 1.0, 2.0, 4.0]);
    }

    #[test]
    fn even_is_in_the_middle_and_the_scale_holds_every_row() {
        let scale = Scale::of(&[row(1.0, 1.0), row(9.0, 1.0)]);
        assert_eq!(scale.doublings_right, 4.0);
        let middle = LABEL_WIDTH + (WIDTH - LABEL_WIDTH - VALUE_WIDTH) / 2.0;
        assert_eq!(scale.x(1.0), middle);
        assert!(scale.x(9.0) < WIDTH - VALUE_WIDTH && scale.x(2.0) - middle == middle - scale.x(0.5));
    }

    #[test]
    fn every_row_is_a_bar_of_its_colour() {
        let svg = svg(&[row(3.0, 1.0), row(1.0, 3.0), row(2.0, 1.0)]);
        assert_eq!((svg.matches(FASTER_COLOR).count(), svg.matches(SLOWER_COLOR).count()), (2, 1));
        assert!(svg.contains("put, 100 clients, 1 member<") && svg.contains(">3.00<") && svg.contains(">0.33<"));
        assert_eq!(svg.matches("<text").count(), svg.matches("</text>").count());
    }
}
