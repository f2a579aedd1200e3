//! Parses the output of the receiving rsync.

use local_volumes::moves::Progress;

/// rsync prints this, and nothing else, for each file that differs.
pub const CHANGED_FILE_PREFIX: &str = "changed ";
const MAX_MESSAGES: usize = 10;
const MAX_LINE_BYTES: usize = 1024;

#[derive(Default)]
pub struct Parser {
    pub progress: Progress,
    line: Vec<u8>,
}

impl Parser {
    pub fn feed(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b'\r' | b'\n' => self.end_line(),
                _ => self.line.extend((self.line.len() < MAX_LINE_BYTES).then_some(byte)),
            }
        }
    }

    fn end_line(&mut self) {
        let line = String::from_utf8_lossy(&std::mem::take(&mut self.line)).trim().to_owned();
        let mut words = line.split_whitespace();
        let bytes = words.next().and_then(|word| word.parse().ok());
        if let Some(bytes) = bytes.filter(|_| words.next().is_some_and(|word| word.ends_with('%'))) {
            self.progress.bytes = bytes;
        } else if line.starts_with(CHANGED_FILE_PREFIX) {
            self.progress.changes += 1;
        } else if !line.is_empty() && self.progress.messages.len() < MAX_MESSAGES {
            self.progress.messages.push(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const OUTPUT: &str = "changed >f+++++++++\n\r   32768   0%  0.00kB/s  0:00:00\r  1048576 100%  9MB/s (xfr#1)\n\
                          changed *deleting\nrsync: write failed: No space left on device (28)\n";

    #[test]
    fn the_result_does_not_depend_on_how_the_output_is_split() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(94);
        for _ in 0..100 {
            let mut parser = Parser::default();
            OUTPUT.as_bytes().chunks(rng.random_range(1..40)).for_each(|chunk| parser.feed(chunk));
            let Progress { bytes, changes, messages, .. } = parser.progress;
            assert_eq!((bytes, changes), (1 << 20, 2));
            assert_eq!(messages, ["rsync: write failed: No space left on device (28)"]);
        }
    }

    #[test]
    fn any_output_takes_bounded_memory() {
        let (mut rng, mut parser) = (rand::rngs::StdRng::seed_from_u64(94), Parser::default());
        parser.feed(&[b'x'; 5000]);
        parser.feed(&Vec::from_iter((0..50_000).map(|_| rng.random::<u8>())));
        assert_eq!(parser.progress.messages.len(), MAX_MESSAGES);
        assert!(parser.progress.messages.iter().all(|line| line.chars().count() <= MAX_LINE_BYTES));
    }
}
