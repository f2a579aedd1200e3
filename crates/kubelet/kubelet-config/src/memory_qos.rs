//! The `KubeletConfiguration` fields of the `MemoryQoS` feature gate.

use anyhow::ensure;
use podsync::memory_qos::Policy;
use serde_json::Value;

use crate::fields::KubeletConfiguration;

const RESERVATION_FIELD: &str = "memoryReservationPolicy";
const THROTTLING_FIELD: &str = "memoryThrottlingFactor";
const TIERED: &str = "TieredReservation";

/// Validates the fields. Adds those that have no effect to `ignored`.
pub(crate) fn parse(config: &KubeletConfiguration, is_on: bool, ignored: &mut Vec<String>) -> anyhow::Result<Policy> {
    let (name, factor) = (&config.memory_reservation_policy, config.memory_throttling_factor);
    ensure!(name == "None" || name == TIERED, "{RESERVATION_FIELD}: {name:?} must be None or {TIERED}");
    ensure!(
        is_on || name != TIERED,
        "{RESERVATION_FIELD}: {TIERED} requires the MemoryQoS feature gate, which is off before 1.37"
    );
    if let Some(factor) = factor {
        ensure!(
            factor > 0.0 && factor <= 1.0,
            "{THROTTLING_FIELD} {factor} must be greater than 0 and less than or equal to 1.0"
        );
        ignored.extend((!is_on).then(|| THROTTLING_FIELD.to_owned()));
    }
    Ok(Policy { reserves: name == TIERED, throttling_factor: factor.filter(|_| is_on) })
}

/// Adds the fields of a policy to an encoded `KubeletConfiguration`.
pub fn encode_into(policy: Policy, config: &mut Value) {
    config[RESERVATION_FIELD] = if policy.reserves { TIERED } else { "None" }.into();
    if let Some(factor) = policy.throttling_factor {
        config[THROTTLING_FIELD] = factor.into();
    }
}
