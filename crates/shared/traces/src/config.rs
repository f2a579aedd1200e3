//! The fields of `TracingConfiguration`, and their validation.

use http::uri::Authority;
use serde::{Deserialize, Serialize};

pub(crate) const MILLION: i32 = 1_000_000;
/// The port of a gRPC target that names none.
const DEFAULT_PORT: u16 = 443;

/// An invalid tracing configuration.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The sampling rate is out of range.
    #[error("samplingRatePerMillion: Invalid value: {0}: must be between 0 and one million")]
    SamplingRate(i32),
    /// The endpoint is not a supported gRPC target.
    #[error("endpoint: Invalid value: {0:?}: expected HOST:PORT, dns:///HOST:PORT, unix://PATH or unix-abstract:NAME")]
    Endpoint(String),
    /// An `OTEL_EXPORTER_OTLP_*` environment variable is invalid.
    #[error("cannot create the OTLP exporter: {0}")]
    Exporter(String),
}

/// Where traces are sent, and how many are sampled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// The collector's gRPC target. Defaults to `OTEL_EXPORTER_OTLP_ENDPOINT`, then to `localhost:4317`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The share of new traces to sample. A span with a parent follows the parent's decision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sampling_rate_per_million: Option<i32>,
}

impl Config {
    /// Checks the sampling rate and the syntax of the endpoint.
    pub fn validate(&self) -> Result<(), Error> {
        match self.sampling_rate_per_million {
            Some(rate) if !(0..=MILLION).contains(&rate) => Err(Error::SamplingRate(rate)),
            _ => self.endpoint.as_deref().map(Target::parse).transpose().map(drop),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// A TCP address, as `HOST:PORT`.
    Tcp(String),
    /// A path, or an abstract name after a NUL byte.
    Unix(String),
}

impl Target {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let unix = |prefix: &str, path: &str| (!path.is_empty()).then(|| Self::Unix(format!("{prefix}{path}")));
        let target = match text.split_once(':').map(|(scheme, rest)| (scheme, rest.trim_start_matches("//"))) {
            Some(("unix", path)) => unix("", path),
            Some(("unix-abstract", name)) => unix("\0", name),
            Some(("dns", address)) if address.parse::<u16>().is_err() => Self::tcp(address.trim_start_matches('/')),
            Some(("", _)) => Self::tcp(&format!("localhost{text}")),
            _ => Self::tcp(text),
        };
        target.ok_or_else(|| Error::Endpoint(text.to_owned()))
    }

    fn tcp(address: &str) -> Option<Self> {
        let authority: Authority = address.parse().ok().filter(|_| !address.contains('@'))?;
        let host = Some(authority.host()).filter(|host| !host.is_empty())?;
        let port =
            if host == address { DEFAULT_PORT } else { address.strip_prefix(host)?.strip_prefix(':')?.parse().ok()? };
        Some(Self::Tcp(format!("{host}:{port}")))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn endpoints_use_grpc_naming() {
        for (text, expected) in [
            ("otel:4317", Target::Tcp("otel:4317".into())),
            ("dns:4317", Target::Tcp("dns:4317".into())),
            (":4317", Target::Tcp("localhost:4317".into())),
            ("dns:///[::1]:1", Target::Tcp("[::1]:1".into())),
            ("otel", Target::Tcp("otel:443".into())),
            ("unix:///run/otel", Target::Unix("/run/otel".into())),
            ("unix-abstract:otel", Target::Unix("\0otel".into())),
        ] {
            assert_eq!(Target::parse(text).ok(), Some(expected));
        }
        for text in ["", "https://otel:4317", "otel:99999", "otel:x", "unix://", "user@otel:1"] {
            assert!(Target::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_sampling_rate_is_at_most_one_million() {
        let is_valid = |rate| Config { endpoint: None, sampling_rate_per_million: Some(rate) }.validate().is_ok();
        assert_eq!([-1, 0, MILLION, MILLION + 1].map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn every_accepted_address_has_a_port() {
        const PARTS: [&str; 11] = ["dns:", "unix:", "/", ":", "[::1]", "[", "a", "80", "@", "é", " "];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let text: String = (0..rng.random_range(0..6)).map(|_| PARTS[rng.random_range(0..PARTS.len())]).collect();
            if let Ok(Target::Tcp(address)) = Target::parse(&text) {
                assert!(address.parse::<Authority>().is_ok_and(|parsed| parsed.port().is_some()), "{text:?}");
            }
        }
    }
}
