//! The `KubeletConfiguration` fields of the `MemoryQoS` feature gate.
//!
//! They are kept apart from [`crate::fields::KubeletConfiguration`], because their validation depends on
//! the gate, and `/configz` shows them only while the kubelet manages the cgroup files.

use anyhow::{bail, ensure};
use podsync::memory_qos::Policy;
use serde_json::{Map, Value};

const RESERVATION: &str = "memoryReservationPolicy";
const THROTTLING: &str = "memoryThrottlingFactor";
const TIERED: &str = "TieredReservation";

pub(crate) const FIELDS: [&str; 2] = [RESERVATION, THROTTLING];

/// Validates the merged fields. Adds those that have no effect to `ignored`.
pub(crate) fn parse(fields: &Map<String, Value>, is_on: bool, ignored: &mut Vec<String>) -> anyhow::Result<Policy> {
    let given =
        |field| fields.get(field).filter(|value| **value != 0 && value.as_object().is_none_or(|it| !it.is_empty()));
    let mut policy = Policy::default();
    match given(RESERVATION) {
        Some(name) if name == TIERED => {
            ensure!(is_on, "{RESERVATION}: {TIERED} requires the MemoryQoS feature gate, which is off before 1.37");
            policy.reserves = true;
        }
        Some(name) if name != "None" => bail!("{RESERVATION}: {name} must be None or {TIERED}"),
        _ => {}
    }
    // Earlier releases accepted any value, so an invalid one must not keep the kubelet from starting.
    match given(THROTTLING).map(|value| value.as_f64().filter(|factor| *factor > 0.0 && *factor <= 1.0)) {
        Some(_) if !is_on => ignored.push(THROTTLING.to_owned()),
        Some(None) => ignored.push(format!("{THROTTLING} (must be greater than 0 and at most 1)")),
        factor => policy.throttling_factor = factor.flatten(),
    }
    Ok(policy)
}

/// Adds the fields of a policy to an encoded `KubeletConfiguration`.
pub fn encode_into(policy: Policy, config: &mut Value) {
    config[RESERVATION] = if policy.reserves { TIERED } else { "None" }.into();
    if let Some(factor) = policy.throttling_factor {
        config[THROTTLING] = factor.into();
    }
}
