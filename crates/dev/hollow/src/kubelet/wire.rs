//! Reads and writes single protobuf fields. Field numbers are those of upstream's `generated.proto` files.

use jiff::Timestamp;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

const MAGIC: &[u8] = b"k8s\0";

pub const METADATA: u32 = 1;
pub const SPEC: u32 = 2;
pub const STATUS: u32 = 3;

/// The fields of `ObjectMeta`.
pub mod meta {
    pub const NAME: u32 = 1;
    pub const NAMESPACE: u32 = 3;
    pub const UID: u32 = 5;
    pub const RESOURCE_VERSION: u32 = 6;
    pub const GENERATION: u32 = 7;
    pub const DELETION_TIMESTAMP: u32 = 9;
    pub const DELETION_GRACE_PERIOD: u32 = 10;
    pub const ANNOTATIONS: u32 = 12;
    pub const OWNER_REFERENCES: u32 = 13;
}

/// An encoded message. Missing fields read as empty, as do those after a malformed one.
#[derive(Clone, Copy, Default)]
pub struct Message<'a>(pub &'a [u8]);

impl<'a> Message<'a> {
    /// Returns the object in a `runtime.Unknown` envelope.
    pub fn from_envelope(envelope: &'a [u8]) -> Option<Self> {
        Some(Self(envelope.strip_prefix(MAGIC)?).at(2))
    }

    /// Returns every occurrence of a field, without its key and length.
    pub fn repeated_field(self, number: u32) -> impl Iterator<Item = Self> {
        let mut rest = self.0;
        let fields = std::iter::from_fn(move || {
            // Stop at the end before decoding, because prost would allocate an error there.
            rest.first()?;
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let length = match wire_type {
                WireType::Varint => rest.iter().position(|byte| *byte < 0x80)? + 1,
                WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
                WireType::SixtyFourBit => 8,
                WireType::ThirtyTwoBit => 4,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            Some((number, Self(rest.split_off(..length)?)))
        });
        fields.filter(move |field| field.0 == number).map(|field| field.1)
    }

    pub fn get(self, number: u32) -> Option<Self> {
        self.repeated_field(number).next()
    }

    pub fn at(self, number: u32) -> Self {
        self.get(number).unwrap_or_default()
    }

    pub fn text(self, number: u32) -> &'a str {
        str::from_utf8(self.at(number).0).unwrap_or_default()
    }

    pub fn integer(self, number: u32) -> u64 {
        self.get(number).and_then(|mut field| decode_varint(&mut field.0).ok()).unwrap_or(0)
    }

    /// Reads a `Time`.
    pub fn time(self, number: u32) -> Option<Timestamp> {
        Timestamp::from_second(self.get(number)?.integer(1).cast_signed()).ok()
    }

    /// Finds the entry of a map by its key, or of a list of conditions by its type.
    pub fn entry(self, number: u32, key: &str) -> Option<Self> {
        self.repeated_field(number).find(|entry| entry.text(1) == key)
    }
}

pub struct Builder(Vec<u8>);

/// Starts an empty message.
pub fn message() -> Builder {
    Builder(Vec::with_capacity(128))
}

impl AsRef<[u8]> for Builder {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Builder {
    /// Appends a string or a message.
    pub fn with(mut self, number: u32, value: impl AsRef<[u8]>) -> Self {
        encode_key(number, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    pub fn integer(mut self, number: u32, value: u64) -> Self {
        encode_key(number, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }

    /// Wraps the message in a `runtime.Unknown` envelope.
    pub fn envelope(self, api_version: &str, kind: &str) -> Vec<u8> {
        Self(MAGIC.to_vec()).with(1, message().with(1, api_version).with(2, kind)).with(2, self).0
    }
}

/// Encodes a `Time`.
pub fn time(at: Timestamp) -> Builder {
    message().integer(1, at.as_second().cast_unsigned())
}

/// Encodes a `MicroTime`.
pub fn micro_time(at: Timestamp) -> Builder {
    time(at).integer(2, u64::from(at.subsec_microsecond().unsigned_abs()) * 1_000)
}

/// Splits a watch stream into length-prefixed frames. It holds memory only while a frame is incomplete.
#[derive(Default)]
pub struct FrameDecoder(Vec<u8>);

impl FrameDecoder {
    pub fn feed<E>(&mut self, chunk: &[u8], mut each: impl FnMut(Message<'_>) -> Result<(), E>) -> Result<(), E> {
        let mut rest = chunk;
        if !self.0.is_empty() {
            self.0.extend_from_slice(chunk);
            rest = &self.0;
        }
        let available = rest.len();
        while let Some((length, tail)) = rest.split_first_chunk()
            && let Some((frame, tail)) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)
        {
            each(Message(frame))?;
            rest = tail;
        }
        if self.0.is_empty() || rest.len() < available {
            self.0 = rest.to_vec();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_envelope_is_upstreams() {
        let bytes = message().integer(1, 300).envelope("v1", "Pod");
        assert_eq!(bytes, b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x03\x08\xac\x02");
        assert_eq!(Message::from_envelope(&bytes).map(|object| object.integer(1)), Some(300));
        assert!(Message::from_envelope(b"{}").is_none());
    }

    #[test]
    fn fields_survive_any_chunking() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let sent = Vec::from_iter((0..10).map(|_| (rng.random::<u64>(), "x".repeat(rng.random_range(1..300)))));
            let mut stream = Vec::new();
            for (number, text) in &sent {
                let frame = message().integer(1, *number).with(20, text).0;
                assert_eq!(Message(&frame[..rng.random_range(0..frame.len())]).text(20), "", "seed {seed}");
                stream.extend((frame.len() as u32).to_be_bytes());
                stream.extend(frame);
            }
            let (mut frames, mut received) = (FrameDecoder::default(), Vec::new());
            for chunk in stream.chunks(rng.random_range(1..500)) {
                let Ok(()) = frames.feed(chunk, |frame| {
                    received.push((frame.integer(1), frame.text(20).to_owned()));
                    Ok::<_, std::convert::Infallible>(())
                });
            }
            assert_eq!((received, frames.0.capacity()), (sent, 0), "seed {seed}");
        }
    }
}
