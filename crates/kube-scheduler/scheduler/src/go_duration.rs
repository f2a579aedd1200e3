//! Durations in the configuration file.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

/// Deserializes a duration in Go's syntax, such as `15s` or `1m0s`.
pub fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    gosyntax::duration::compat::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}
