//! How the cost of a request grows with the number of objects.

use super::report::Row;
use crate::growth::{self, Point};

/// Draws the rows with the fewest clients, whose requests do not wait for each other.
pub fn svg(rows: &[Row]) -> String {
    let fewest =
        |row: &&Row| rows.iter().filter(|other| other.name == row.name).all(|other| row.clients <= other.clients);
    let point = |row: &Row| Point { name: row.name, size: row.objects, figure: row.round.server_cpu_us };
    let points: Vec<Point<'_>> = rows.iter().filter(fewest).map(point).collect();
    growth::svg("processor time of the API server for one request, in µs", "pods", &points)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::Round;

    #[test]
    fn a_line_for_each_kind_of_request() {
        let row = |name, objects, clients, server_cpu_us| {
            let round = Round {
                per_second: 1.0,
                p50_ms: 1.0,
                p99_ms: 1.0,
                writes: 0,
                server_cpu_us,
                client_share: 0.0,
                stolen: 0.0,
            };
            Row { name, unit: "1/s", clients, objects, round, peer: None, limits: None }
        };
        let rows = [
            row("get", 1_000, 1, 50.0),
            row("get", 1_000, 16, 9_999_999.0),
            row("list", 1_000, 1, 900.0),
            row("get", 100_000, 1, 60.0),
            row("list", 100_000, 1, 90_000.0),
        ];
        let svg = svg(&rows);
        assert_eq!(svg.matches("<polyline").count(), 2);
        assert!(svg.contains(">get</text>") && svg.contains(">list</text>") && svg.contains(">100000</text>"), "{svg}");
        assert!(!svg.contains("1000000"), "what waits for others is left out");
    }
}
