//! Reads text files as people save them: in UTF-8, with or without a byte order mark, or in UTF-16 with one.

use std::io;
use std::path::Path;

use encoding_rs::UTF_8;

/// Decodes a file's bytes. Invalid bytes are an error, because the text may hold a key or a password.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    match UTF_8.decode(bytes) {
        (text, _, false) => Ok(text.into_owned()),
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the file is not valid UTF-8; save it in that encoding")),
    }
}

/// Reads a file with [`decode`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Reads a host file such as `/etc/hosts`, whose comments can be in any encoding. Invalid bytes become U+FFFD.
pub fn read_lossy(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(UTF_8.decode(&std::fs::read(path)?).0.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        for bytes in [&b"a\xc3\xa9"[..], b"\xef\xbb\xbfa\xc3\xa9", b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"] {
            assert_eq!(decode(bytes).expect("valid"), "aé");
        }
    }

    #[test]
    fn only_a_lossy_read_accepts_latin_1() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, b"# caf\xe9\n127.0.0.1 localhost\n")?;
        assert_eq!(read_lossy(&file)?, "# caf\u{fffd}\n127.0.0.1 localhost\n");
        assert_eq!(read(&file).map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));
        Ok(())
    }
}
