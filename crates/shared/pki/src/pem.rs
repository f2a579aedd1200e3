//! Splits PEM text as Go's `encoding/pem` does, so that Go clients find the same blocks in a validated field.

/// A decoded PEM block.
pub struct Block<'a> {
    /// The type, such as `CERTIFICATE`.
    pub label: &'a str,
    /// Whether `Key: value` lines precede the data.
    pub has_headers: bool,
    /// The decoded data.
    pub der: Vec<u8>,
}

/// Returns the blocks of `text`. Malformed blocks and text between blocks are skipped.
pub fn blocks(text: &str) -> Vec<Block<'_>> {
    let (mut found, mut label, mut has_headers, mut data) = (Vec::new(), None, false, String::new());
    for line in text.lines().map(|line| line.trim_end_matches([' ', '\t', '\r'])) {
        if let Some(rest) = line.strip_prefix("-----BEGIN ") {
            (label, has_headers) = (rest.strip_suffix("-----"), false);
            data.clear();
        } else if let Some(rest) = line.strip_prefix("-----END ") {
            if let Some(label) = label.take().filter(|label| rest.strip_suffix("-----") == Some(label)) {
                found.extend(gosyntax::base64(&data).ok().map(|der| Block { label, has_headers, der }));
            }
        } else if data.is_empty() && line.contains(':') {
            has_headers = true;
        } else if label.is_some() {
            data.extend(line.chars().filter(|c| !matches!(c, ' ' | '\t' | '\r')));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_noted_and_malformed_blocks_skipped() {
        let text = "a: comment\n-----BEGIN A-----\r\nYW Jj\r\n-----END A----- \nbetween\n\
            -----BEGIN B-----\nKey: value\n\nYQ==\n-----END B-----\n\
            -----BEGIN C-----\n!\n-----END C-----\n-----BEGIN D-----\nYQ==\n-----END OTHER-----\n\
            -----BEGIN CUT-----\nYQ\n-----BEGIN E-----\nYR==\n-----END E-----";
        let found = Vec::from_iter(blocks(text).into_iter().map(|block| (block.label, block.has_headers, block.der)));
        assert_eq!(found, [("A", false, b"abc".to_vec()), ("B", true, b"a".to_vec()), ("E", false, b"a".to_vec())]);
    }
}
