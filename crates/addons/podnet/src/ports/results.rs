//! Reads the container runtime's cache of CNI results, which says which pod has which port and addresses.
//!
//! The runtime writes a result before it starts the pod's first container, and the pod cannot change it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use serde_json::Value;

/// libcni's default cache directory, which containerd does not let users change.
pub const DIRECTORY: &str = "/var/lib/cni/results";

/// The bandwidth plugin's devices have names with this prefix.
const IFB_NAME_PREFIX: &str = "bwp";

/// A pod's connection to the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodAttachment {
    /// The name of the host's end of the veth pair.
    pub link: String,
    /// The pod, as `namespace/name`.
    pub pod: Option<String>,
    pub mac: [u8; 6],
    pub ips: Vec<IpAddr>,
    /// The ifb device through which the bandwidth plugin limits what the pod sends.
    pub shaper: Option<String>,
}

/// The files that were read already. `None` stands for a result of another network.
#[derive(Default)]
pub struct CniResultCache(BTreeMap<PathBuf, Option<PodAttachment>>);

impl CniResultCache {
    /// Returns the attachments to `bridge` whose link exists, by interface index.
    pub fn read(&mut self, bridge: &str) -> std::io::Result<BTreeMap<u32, PodAttachment>> {
        let mut known = std::mem::take(&mut self.0);
        for entry in std::fs::read_dir(DIRECTORY)? {
            let path = entry?.path();
            // A file that is still being written is not JSON, and is read again next time.
            let read = || Some(parse(&serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?, bridge));
            if let Some(attachment) = known.remove(&path).or_else(read) {
                self.0.insert(path, attachment);
            }
        }
        let indexed = |port: &PodAttachment| Some((if_nametoindex(port.link.as_str()).ok()?, port.clone()));
        Ok(self.0.values().flatten().filter_map(indexed).collect())
    }
}

/// The bridge plugin lists the bridge, the host's end of the veth pair and the pod's end, in that order. Chained plugins
/// append theirs.
fn parse(cached: &Value, bridge: &str) -> Option<PodAttachment> {
    let result = &cached["result"];
    let ([_, host, pod], chained) =
        result["interfaces"].as_array()?.split_first_chunk().filter(|(own, _)| own[0]["name"] == bridge)?;
    let shaper = chained.iter().filter_map(|link| link["name"].as_str()).find(|name| name.starts_with(IFB_NAME_PREFIX));
    let mac: Option<Vec<u8>> = pod["mac"].as_str()?.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    let address = |ip: &Value| Some(ip["address"].as_str()?.parse::<IpNet>().ok()?.addr());
    let argument = |name: &str| cached["cniArgs"].as_array()?.iter().find(|pair| pair[0] == name)?[1].as_str();
    let name = argument("K8S_POD_NAMESPACE").zip(argument("K8S_POD_NAME"));
    Some(PodAttachment {
        link: host["name"].as_str()?.to_owned(),
        pod: name.map(|(namespace, name)| format!("{namespace}/{name}")),
        mac: mac?.try_into().ok()?,
        ips: result["ips"].as_array()?.iter().filter_map(address).collect(),
        shaper: shaper.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_complete_results_of_our_bridge_are_attachments() {
        let cached = json!({
            "cniArgs": [["K8S_POD_NAME", "db"], ["K8S_POD_NAMESPACE", "shop"]],
            "result": {
                "interfaces": [{"name": "cni0"}, {"name": "veth1"}, {"name": "eth0", "mac": "02:00:00:00:00:ff"}],
                "ips": [{"address": "10.0.0.3/24"}],
            },
        });
        let (link, pod, ips) = ("veth1".into(), Some("shop/db".into()), vec![[10, 0, 0, 3].into()]);
        assert_eq!(
            parse(&cached, "cni0"),
            Some(PodAttachment { link, pod, mac: [2, 0, 0, 0, 0, 255], ips, shaper: None })
        );
        assert_eq!(parse(&cached, "other0"), None);
        for field in ["", "/result", "/result/interfaces", "/result/interfaces/1", "/result/interfaces/2/mac"] {
            for wrong in [json!(null), json!(1), json!("02:00"), json!([]), json!({})] {
                let mut damaged = cached.clone();
                *damaged.pointer_mut(field).expect("a field") = wrong;
                assert_eq!(parse(&damaged, "cni0"), None, "{damaged}");
            }
        }
    }
}
