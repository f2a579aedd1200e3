//! Decodes the YAML of a static pod.
//!
//! This decoder would be a third of the kubelet's code, and it rarely runs. In its own crate it is compiled once for the
//! kubelet and its tests, with less optimization.

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

/// Decodes a manifest, and stashes its newer fields as an informer does. The error names the line of the first problem.
#[inline(never)]
pub fn decode(yaml: &str) -> anyhow::Result<Pod> {
    let mut pod: Pod = daemon::config::yaml(yaml)?;
    match daemon::config::yaml::<Value>(yaml) {
        Ok(mut tree) => {
            let declared = tree["metadata"]["selfLink"].clone();
            features::carry::stash("Pod", &mut tree);
            if tree["metadata"]["selfLink"] != declared {
                pod.metadata.self_link = tree["metadata"]["selfLink"].as_str().map(str::to_owned);
            }
        }
        // The container must not run without this restriction.
        Err(error) if yaml.contains("bindMountOptions") => return Err(error.into()),
        // Unknown fields can hold YAML that has no JSON form, and such a manifest has always been accepted.
        Err(_) => {}
    }
    Ok(pod)
}
