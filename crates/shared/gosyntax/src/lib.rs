//! Durations, booleans, addresses and base64 in Go's syntax, as used by Kubernetes flags, configuration files and API objects.
//!
//! This crate does no IO and depends on no other crate of the workspace.

pub mod duration;
pub mod net;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};

/// The spellings of true that Go accepts, with the usual one first.
pub const TRUE: &[&str] = &["true", "1", "t", "T", "TRUE", "True"];
/// The spellings of false that Go accepts, with the usual one first.
pub const FALSE: &[&str] = &["false", "0", "f", "F", "FALSE", "False"];

/// Parses one of [`TRUE`] or [`FALSE`].
pub fn boolean(text: &str) -> Option<bool> {
    if TRUE.contains(&text) { Some(true) } else { FALSE.contains(&text).then_some(false) }
}

/// Decodes padded standard base64 that a user or a tool wrote. Like Go, it ignores line breaks, which `base64` and
/// `openssl` insert, and unused bits in the last character.
pub fn base64(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    const ENGINE: GeneralPurpose =
        GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
    if text.contains(['\r', '\n']) { ENGINE.decode(text.replace(['\r', '\n'], "")) } else { ENGINE.decode(text) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn base64_is_as_lenient_as_go() {
        for text in ["YWI=", "YWJ=", "YW\r\nI=\n"] {
            assert_eq!(super::base64(text).as_deref(), Ok(&b"ab"[..]), "{text:?}");
        }
        for text in ["YWI", "YW I=", "YW-="] {
            assert!(super::base64(text).is_err(), "{text:?}");
        }
    }
}
