//! Pretty-prints JSON while it is streamed. curl gets this format by default, even for very large lists.

use bytes::Bytes;

/// The formatter's state between two chunks.
#[derive(Default)]
pub struct Indent {
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// Whether the last byte written was an opening bracket or brace.
    opened: bool,
}

impl Indent {
    pub fn indent_chunk(&mut self, piece: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(2 * piece.len());
        for &byte in piece {
            if self.in_string {
                self.in_string = self.escaped || byte != b'"';
                self.escaped = !self.escaped && byte == b'\\';
                out.push(byte);
            } else if !byte.is_ascii_whitespace() {
                self.write_outside_string(byte, &mut out);
            }
        }
        out.into()
    }

    fn write_outside_string(&mut self, byte: u8, out: &mut Vec<u8>) {
        let closes = matches!(byte, b'}' | b']');
        self.depth = self.depth.saturating_sub(closes.into());
        if self.opened != closes {
            self.new_line(out);
        }
        out.push(byte);
        self.opened = matches!(byte, b'{' | b'[');
        self.depth += usize::from(self.opened);
        match byte {
            b'"' => self.in_string = true,
            b',' => self.new_line(out),
            b':' => out.push(b' '),
            _ => {}
        }
    }

    fn new_line(&self, out: &mut Vec<u8>) {
        out.push(b'\n');
        out.resize(out.len() + 2 * self.depth, b' ');
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn output_is_independent_of_chunk_boundaries() {
        let value = json!({"a": [1, {}, [[]], {"b": null}], "c\\": "\", {é: ]", "d": {}});
        let (text, pretty) = (format!("{value}\n"), format!("{value:#}"));
        for length in 1..=text.len() {
            let mut indent = Indent::default();
            let made: Vec<u8> = text.as_bytes().chunks(length).flat_map(|piece| indent.indent_chunk(piece)).collect();
            assert_eq!(String::from_utf8_lossy(&made), pretty);
        }
    }
}
