//! The framing around a message: the envelope of a kind, watch frames, and field headers.

use crate::decode::PREFIX;
use crate::wire::Writer;

/// Returns the `k8s\0` prefix and the `runtime.Unknown` envelope, up to a message of `length` bytes.
pub fn envelope_head(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let mut type_meta = Writer::default();
    type_meta.bytes(1, api_version.as_bytes());
    type_meta.bytes(2, kind.as_bytes());
    let mut out = Writer(PREFIX.to_vec());
    out.bytes(1, &type_meta.0);
    out.field_header(2, length);
    out.0
}

pub fn wrap_in_envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let mut out = envelope_head(api_version, kind, raw.len());
    out.extend_from_slice(raw);
    out
}

/// Encodes one watch frame: a length prefix, then the event with the object in its envelope.
pub fn watch_frame(event_type: &str, object: &[u8]) -> Vec<u8> {
    let mut raw = Writer::default();
    raw.bytes(1, object);
    let mut event = Writer::default();
    event.bytes(1, event_type.as_bytes());
    event.bytes(2, &raw.0);
    let length = u32::try_from(event.0.len()).expect("an object is far smaller than 4 GiB");
    [&length.to_be_bytes()[..], &event.0].concat()
}

/// Encodes a message as a field of another.
pub fn field(number: u32, message: &[u8]) -> Vec<u8> {
    let mut out = Writer::default();
    out.bytes(number, message);
    out.0
}

/// Appends the tag and length of a field of `length` bytes.
pub fn field_head(number: u32, length: usize, out: &mut Vec<u8>) {
    let mut writer = Writer(std::mem::take(out));
    writer.field_header(number, length);
    *out = writer.0;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_say_how_long_they_are() {
        let frame = watch_frame("ADDED", b"k8s\0x");
        let (length, event) = frame.split_at(4);
        assert_eq!(u32::from_be_bytes(length.try_into().expect("four bytes")) as usize, event.len());
        assert_eq!(event, [&b"\x0a\x05ADDED\x12\x07\x0a\x05"[..], b"k8s\0x"].concat());
    }
}
