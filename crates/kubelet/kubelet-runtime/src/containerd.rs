//! Reads details that CRI lacks from the `info` field of containerd's verbose responses. Other runtimes get the
//! defaults.

use cri::v1::{CgroupDriver, ImageSpec, ImageStatusRequest, RuntimeConfigRequest, StatusRequest};
use kubelet_config::fields::Driver;
use serde_json::Value;

/// containerd's default snapshotter.
const DEFAULT_SNAPSHOTTER: &str = "overlayfs";

#[derive(Debug, Clone, PartialEq)]
pub struct RuntimeInfo {
    pub snapshotter: String,
    /// The pause image. No pod references it, but no sandbox can start without it.
    pub sandbox_image: Option<String>,
}

/// Queries the runtime's configuration. Errors are not replaced by defaults, because image garbage collection must know
/// the pause image.
pub async fn runtime_info(cri: &cri::Client) -> cri::Result<RuntimeInfo> {
    Ok(parse_runtime_info(&config(cri).await?))
}

/// Returns containerd's configuration of its CRI plugin, or null for another runtime.
pub async fn config(cri: &cri::Client) -> cri::Result<Value> {
    Ok(parse_json(cri.status(StatusRequest { verbose: true }).await?.info.get("config")))
}

fn parse_runtime_info(config: &Value) -> RuntimeInfo {
    let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    RuntimeInfo {
        snapshotter: text(&config["containerd"]["snapshotter"]).unwrap_or_else(|| DEFAULT_SNAPSHOTTER.to_owned()),
        sandbox_image: text(&config["sandboxImage"]),
    }
}

/// Returns the runtime's cgroup driver, or `None` if it reports none. containerd implements `RuntimeConfig` from 2.0
/// on.
pub(crate) async fn cgroup_driver(cri: &cri::Client) -> cri::Result<Option<Driver>> {
    let is_systemd = match cri.runtime_config(RuntimeConfigRequest {}).await {
        Ok(answer) => answer.linux.map(|linux| linux.cgroup_driver() == CgroupDriver::Systemd),
        Err(error) if error.is_unimplemented() => uses_systemd(&config(cri).await?),
        Err(error) => return Err(error),
    };
    Ok(is_systemd.map(|is_systemd| if is_systemd { Driver::Systemd } else { Driver::Cgroupfs }))
}

fn uses_systemd(config: &Value) -> Option<bool> {
    let own = &config["containerd"];
    Some(own["runtimes"].get(own["defaultRuntimeName"].as_str()?)?["options"]["SystemdCgroup"] == true)
}

fn parse_json(text: Option<&String>) -> Value {
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns whether a runtime can mount image volumes, which CRI cannot tell. containerd can from 2.2 on; 2.1 ignores
/// `subPath`.
pub fn supports_image_volumes(runtime: &str, version: &str) -> bool {
    let numbers = version.trim_start_matches('v').split('.').map_while(|number| number.parse::<u32>().ok());
    runtime != "containerd" || numbers.ge([2, 2])
}

/// Returns the chain ID of an image's layers, which names their snapshot in containerd.
pub async fn chain_id(cri: &cri::Client, image: &str) -> Result<String, String> {
    let asked = ImageSpec { image: image.to_owned(), ..ImageSpec::default() };
    let answer = cri.image_status(ImageStatusRequest { image: Some(asked), verbose: true }).await;
    let info = parse_json(answer.map_err(|error| error.to_string())?.info.get("info"));
    let chain = info["chainID"].as_str().filter(|id| !id.is_empty());
    chain
        .map(str::to_owned)
        .ok_or_else(|| format!("the container runtime did not report the layer chain ID of image {image:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_settings_have_defaults() {
        let told = json!({"containerd": {"snapshotter": "native"}, "sandboxImage": "registry.k8s.io/pause:3.10"});
        let sandbox_image = Some("registry.k8s.io/pause:3.10".to_owned());
        assert_eq!(parse_runtime_info(&told), RuntimeInfo { snapshotter: "native".into(), sandbox_image });
        assert_eq!(
            parse_runtime_info(&Value::Null),
            RuntimeInfo { snapshotter: DEFAULT_SNAPSHOTTER.into(), sandbox_image: None }
        );
    }

    #[test]
    fn only_an_old_containerd_lacks_image_volumes() {
        let versions = ["1.6.20~ds1", "2.1.9+unknown", "", "v2.2.0", "v2.10.0"];
        assert_eq!(
            versions.map(|version| supports_image_volumes("containerd", version)),
            [false, false, false, true, true]
        );
        assert!(supports_image_volumes("cri-o", "1.33.0"));
    }

    #[test]
    fn the_default_runtime_determines_the_cgroup_driver() {
        let runtimes = json!({"a": {"options": {"SystemdCgroup": true}}, "b": {"options": null}});
        let of = |name: &str| uses_systemd(&json!({"containerd": {"defaultRuntimeName": name, "runtimes": runtimes}}));
        assert_eq!(["a", "b", "c"].map(of), [Some(true), Some(false), None]);
    }
}
