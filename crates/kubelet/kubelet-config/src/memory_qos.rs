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
    let mut policy = Policy::default();
    match fields.get(RESERVATION) {
        Some(name) if name == TIERED => {
            ensure!(is_on, "{RESERVATION}: {TIERED} requires the MemoryQoS feature gate, which is off before 1.37");
            policy.reserves = true;
        }
        Some(name) if name != "None" => bail!("{RESERVATION}: {name} must be None or {TIERED}"),
        _ => {}
    }
    if let Some(value) = fields.get(THROTTLING) {
        let factor = value.as_f64().filter(|factor| *factor > 0.0 && *factor <= 1.0);
        ensure!(factor.is_some(), "{THROTTLING} {value} must be greater than 0 and less than or equal to 1.0");
        policy.throttling_factor = factor.filter(|_| is_on);
        ignored.extend((!is_on).then(|| THROTTLING.to_owned()));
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
