//! Decodes the YAML of a static pod.
//!
//! This decoder would be a third of the kubelet's code, and it rarely runs. In its own crate it is compiled once for the
//! kubelet and its tests, with less optimization.

use k8s_openapi::api::core::v1::Pod;

/// Decodes a manifest. The error names the line of the first problem.
#[inline(never)]
pub fn decode(yaml: &str) -> anyhow::Result<Pod> {
    Ok(daemon::config::yaml(yaml)?)
}
