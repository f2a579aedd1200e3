//! Table cells. They depend only on the object, so they can be cached. Ages are computed when the table is served.

use std::fmt::Write as _;

use jiff::Timestamp;
use serde_json::Value;

use crate::duration;

/// Delimits each timestamp in a [`EncodedCells`]. It cannot occur unescaped in JSON.
const TIME_DELIMITER: char = '\0';

#[derive(Clone, Debug)]
pub enum Cell {
    Fixed(Value),
    /// The time since a timestamp: `5m`.
    Age(Timestamp),
    /// A count and the time since the last occurrence: `3 (5m ago)`.
    Times(i64, Timestamp),
}

impl<T: Into<Value>> From<T> for Cell {
    fn from(value: T) -> Self {
        Self::Fixed(value.into())
    }
}

/// The cells of one object as a JSON array, with placeholders for ages.
#[derive(Clone, Debug)]
pub struct EncodedCells(Box<str>);

impl EncodedCells {
    pub(crate) fn new(cells: &[Cell]) -> Self {
        let mut text = "[".to_owned();
        for (at, cell) in cells.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            match cell {
                Cell::Fixed(value) => write!(text, "{comma}{value}"),
                Cell::Age(then) => write!(text, "{comma}\"{TIME_DELIMITER}{then}{TIME_DELIMITER}\""),
                Cell::Times(count, last) => {
                    write!(text, "{comma}\"{count} ({TIME_DELIMITER}{last}{TIME_DELIMITER} ago)\"")
                }
            }
            .expect("a String takes any text");
        }
        text.push(']');
        Self(text.into())
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Appends the JSON array, with ages as of `now`.
    pub fn write(&self, now: Timestamp, out: &mut String) {
        let mut pieces = self.0.split(TIME_DELIMITER);
        while let Some(text) = pieces.next() {
            out.push_str(text);
            out.extend(
                pieces
                    .next()
                    .map(|then| duration::age_since(then.parse().expect("a timestamp is between the delimiters"), now)),
            );
        }
    }

    /// Returns the cells as values, with ages as of `now`.
    pub fn values_at(&self, now: Timestamp) -> Vec<Value> {
        let mut text = String::new();
        self.write(now, &mut text);
        serde_json::from_str(&text).expect("a line is an array")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_move_on_and_no_text_makes_a_gap() {
        let time = |second| Timestamp::from_second(second).expect("a time");
        let line = EncodedCells::new(&["a\0\"".into(), Cell::Age(time(0)), Cell::Times(3, time(4))]);
        assert_eq!(line.values_at(time(5)), ["a\0\"", "5s", "3 (1s ago)"]);
        assert_eq!(line.values_at(time(604)), ["a\0\"", "10m", "3 (10m ago)"]);
    }
}
