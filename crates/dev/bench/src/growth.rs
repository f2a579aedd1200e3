//! Draws how a measurement grows with the size of a cluster, with one line per workload and logarithmic scales.

use std::collections::BTreeSet;
use std::fmt::Write;

const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 480.0;
const LEFT: f64 = 70.0;
/// The right margin, which holds the names of the lines.
const RIGHT: f64 = 170.0;
const TOP: f64 = 50.0;
const BOTTOM_MARGIN: f64 = 46.0;
const NAME_HEIGHT: f64 = 15.0;
const COLOURS: [&str; 10] =
    ["#2a7f62", "#b5483a", "#34568b", "#c28f2c", "#7b4f9d", "#1b9aaa", "#8a5a44", "#d1495b", "#5b7553", "#444444"];

/// An axis between the powers of ten that enclose all values.
struct Scale {
    from: f64,
    to: f64,
}

impl Scale {
    fn of(values: impl Iterator<Item = f64> + Clone) -> Scale {
        let from = values.clone().fold(f64::MAX, f64::min).max(1.0).log10().floor();
        let to = values.fold(1.0, f64::max).log10().ceil();
        Scale { from, to: to.max(from + 1.0) }
    }

    fn fraction(&self, value: f64) -> f64 {
        (value.max(1.0).log10() - self.from) / (self.to - self.from)
    }

    fn ticks(&self) -> impl Iterator<Item = f64> {
        (self.from as i32..=self.to as i32).map(|power| 10_f64.powi(power))
    }
}

struct Plot {
    objects: Scale,
    cost: Scale,
}

impl Plot {
    fn coordinates(&self, objects: f64, cost: f64) -> (f64, f64) {
        let x = LEFT + self.objects.fraction(objects) * (WIDTH - LEFT - RIGHT);
        (x, HEIGHT - BOTTOM_MARGIN - self.cost.fraction(cost) * (HEIGHT - TOP - BOTTOM_MARGIN))
    }

    fn draw_axes(&self, svg: &mut String, counted: &str) {
        let (right, bottom) = (WIDTH - RIGHT, HEIGHT - BOTTOM_MARGIN);
        for mark in self.objects.ticks() {
            let (x, _) = self.coordinates(mark, 1.0);
            let line = format!("<line x1=\"{x:.1}\" y1=\"{TOP}\" x2=\"{x:.1}\" y2=\"{bottom}\" stroke=\"#ddd\"/>");
            let _ =
                writeln!(svg, "{line}<text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{mark}</text>", bottom + 16.0);
        }
        for mark in self.cost.ticks() {
            let (_, y) = self.coordinates(1.0, mark);
            let line = format!("<line x1=\"{LEFT}\" y1=\"{y:.1}\" x2=\"{right}\" y2=\"{y:.1}\" stroke=\"#ddd\"/>");
            let _ = writeln!(
                svg,
                "{line}<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{mark}</text>",
                LEFT - 6.0,
                y + 4.0
            );
        }
        let _ = writeln!(svg, "<text x=\"{right}\" y=\"{}\" text-anchor=\"end\">{counted}</text>", HEIGHT - 10.0);
    }
}

/// One point of a line.
pub struct Point<'a> {
    pub name: &'a str,
    pub size: usize,
    pub figure: f64,
}

/// `counted` names the unit of the horizontal axis.
pub fn svg(title: &str, counted: &str, rows: &[Point<'_>]) -> String {
    let plot = Plot {
        objects: Scale::of(rows.iter().map(|row| row.size as f64)),
        cost: Scale::of(rows.iter().map(|row| row.figure)),
    };
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{HEIGHT}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n<text x=\"12\" y=\"24\" font-size=\"15\" \
         font-weight=\"bold\">{title}</text>\n"
    );
    plot.draw_axes(&mut svg, counted);
    let mut names: Vec<(f64, &str, &str)> = Vec::new();
    let kinds: BTreeSet<&str> = rows.iter().map(|row| row.name).collect();
    for (name, colour) in kinds.into_iter().zip(COLOURS.iter().cycle()) {
        let of_name = rows.iter().filter(|row| row.name == name);
        let points: Vec<(f64, f64)> = of_name.map(|row| plot.coordinates(row.size as f64, row.figure)).collect();
        let text: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let text = text.join(" ");
        let _ = writeln!(svg, "<polyline points=\"{text}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>");
        names.extend(points.last().map(|(_, y)| (*y, name, *colour)));
    }
    draw_labels(&mut svg, names);
    svg.push_str("</svg>\n");
    svg
}

/// Places each name at the height of its line's end, or lower if it would overlap the name above.
fn draw_labels(svg: &mut String, mut names: Vec<(f64, &str, &str)>) {
    names.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut free = 0.0;
    for (end, name, colour) in names {
        let y = end.max(free);
        free = y + NAME_HEIGHT;
        let _ =
            writeln!(svg, "<text x=\"{}\" y=\"{:.1}\" fill=\"{colour}\">{name}</text>", WIDTH - RIGHT + 8.0, y + 4.0);
    }
}
