//! LimitPodHardAntiAffinityTopology: keeps one pod from excluding others from a whole zone.

use api::{ApiError, meta};
use apiserver_model::object::items;
use serde_json::Value;

use crate::plugin::Attributes;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Rejects required anti-affinity with any topology key but the hostname.
pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let terms = &pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut keys = items(terms).filter_map(|term| term["topologyKey"].as_str());
    let Some(key) = keys.find(|key| *key != HOSTNAME).filter(|_| a.writes_pod()) else { return Ok(()) };
    let why = format!(
        "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey {key} but only key {HOSTNAME} is allowed"
    );
    Err(a.forbidden(meta::name(pod), &why))
}
