//! Encodes the `RangeAllocation` in which upstream's API servers record allocated node ports.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use serde_json::{Value, json};

#[derive(prost::Message)]
struct RangeAllocation {
    #[prost(string, tag = "2")]
    range: String,
    /// A big-endian integer. Bit 0 is the first port of the range.
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// The allocated ports of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortBitmap {
    range: RangeInclusive<u32>,
    ports: BTreeSet<u32>,
}

impl PortBitmap {
    /// Decodes JSON or protobuf. Returns `None` if the value is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let RangeAllocation { range, data } = match serde_json::from_slice::<Value>(bytes) {
            Ok(object) => RangeAllocation {
                range: object["range"].as_str()?.to_owned(),
                data: BASE64_STANDARD.decode(object["data"].as_str().unwrap_or_default()).ok()?,
            },
            Err(_) => RangeAllocation::decode(protobuf::envelope(bytes).ok()?.raw).ok()?,
        };
        let (first, last) = range.split_once('-')?;
        let range = u32::from(first.parse::<u16>().ok()?)..=u32::from(last.parse::<u16>().ok()?);
        let bits = data.iter().rev().flat_map(|byte| (0..8).map(move |bit| byte & (1 << bit) != 0));
        let ports = range.clone().zip(bits).filter_map(|(port, is_set)| is_set.then_some(port)).collect();
        Some(Self { range, ports })
    }

    /// Encodes JSON. The store client recognizes a retried write by its value, so `uid` must be unique to the write.
    pub fn encode(&self, uid: &str) -> Vec<u8> {
        let mut data = Vec::new();
        for offset in self.ports.iter().map(|port| (port - self.range.start()) as usize) {
            data.resize(offset / 8 + 1, 0_u8);
            data[offset / 8] |= 1 << (offset % 8);
        }
        data.reverse();
        let object = json!({
            "kind": "RangeAllocation", "apiVersion": "v1", "metadata": {"uid": uid},
            "range": format!("{}-{}", self.range.start(), self.range.end()), "data": BASE64_STANDARD.encode(data),
        });
        object.to_string().into_bytes()
    }

    pub fn ports(&self) -> &BTreeSet<u32> {
        &self.ports
    }

    /// Returns a copy with these changes. Ports outside the range are left out, because upstream never allocates them.
    pub fn with_changes(&self, added: impl IntoIterator<Item = u32>, removed: &[u32]) -> Self {
        let kept = self.ports.iter().copied().filter(|port| !removed.contains(port));
        Self { range: self.range.clone(), ports: kept.chain(added).filter(|port| self.range.contains(port)).collect() }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn stored() -> Vec<u8> {
        protobuf::wrap_in_envelope("v1", "RangeAllocation", b"\x0a\x00\x12\x0b30000-32767\x1a\x02\x02\x01")
    }

    #[test]
    fn the_last_byte_holds_the_first_ports() {
        let bitmap = PortBitmap::decode(&stored()).expect("valid");
        assert_eq!(*bitmap.ports(), [30_000, 30_009].into());
        let encoded = bitmap.with_changes([80, 30_016], &[30_009]).encode("a");
        let object: Value = serde_json::from_slice(&encoded).expect("JSON");
        assert_eq!([&object["range"], &object["data"]], ["30000-32767", "AQAB"]);
        assert!(PortBitmap::decode(br#"{"range":"1-9","data":null}"#).expect("valid").ports().is_empty());
        assert_eq!(PortBitmap::decode(br#"{"range":"1-99999"}"#), None);
    }

    #[test]
    fn whatever_decodes_survives_a_round_trip() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let mut bytes = stored();
            let index = rng.random_range(0..bytes.len());
            bytes[index] = rng.random();
            let Some(bitmap) = PortBitmap::decode(&bytes) else { continue };
            let bitmap = bitmap.with_changes((0..20).map(|_| rng.random_range(29_900..32_900)), &[]);
            assert_eq!(PortBitmap::decode(&bitmap.encode("a")), Some(bitmap));
        }
    }
}
