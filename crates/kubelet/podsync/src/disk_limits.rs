//! Checks a pod's usage of ephemeral storage against its limits.
//! <https://kubernetes.io/docs/concepts/storage/ephemeral-storage/#resource-emphemeralstorage-consumption>

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod, Volume};

use crate::reason::Reason;
use crate::victim::EVICTED;
use crate::{pod, quantity, resources};

const RESOURCE: &str = "ephemeral-storage";

/// A pod's disk usage in bytes, by volume and container name.
#[derive(Debug, Clone, Default)]
pub struct DiskUsage {
    pub volumes: BTreeMap<String, u64>,
    /// The size of each container's writable layer and logs.
    pub containers: BTreeMap<String, u64>,
}

/// Returns the disk-backed emptyDir volumes. The kernel limits the size of memory-backed ones.
fn disk_empty_dirs(pod: &Pod) -> impl Iterator<Item = (&Volume, &EmptyDirVolumeSource)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let directories = volumes.filter_map(|volume| Some((volume, volume.empty_dir.as_ref()?)));
    directories.filter(|(_, source)| source.medium.as_deref().unwrap_or_default().is_empty())
}

/// Returns the disk-backed emptyDir volumes that have a `sizeLimit`.
fn limited_empty_dirs(pod: &Pod) -> impl Iterator<Item = (&Volume, &str, i64)> {
    disk_empty_dirs(pod).filter_map(|(volume, source)| {
        let limit = source.size_limit.as_ref()?;
        Some((volume, limit.0.as_str(), quantity::value(limit))).filter(|(_, _, bytes)| *bytes > 0)
    })
}

/// Returns whether the pod has any limit that requires measuring its disk usage.
pub fn has_limits(pod: &Pod) -> bool {
    limited_empty_dirs(pod).next().is_some()
        || pod::init_and_regular_containers(pod).any(|c| resources::limit(c, RESOURCE).is_some())
}

/// Returns the eviction reason, with upstream's message, if a limit is exceeded.
pub fn eviction_reason(pod: &Pod, usage: &DiskUsage) -> Option<Reason> {
    let exceeds = |used: u64, limit: i64| i64::try_from(used).unwrap_or(i64::MAX) > limit;
    let of = |map: &BTreeMap<String, u64>, name: &str| map.get(name).copied().unwrap_or(0);
    let volume = limited_empty_dirs(pod).find(|(volume, _, limit)| exceeds(of(&usage.volumes, &volume.name), *limit));
    if let Some((volume, limit, _)) = volume {
        let text = format!("Usage of EmptyDir volume {:?} exceeds the limit {limit:?}. ", volume.name);
        return Some(Reason::new(EVICTED, text));
    }
    let volumes: u64 = disk_empty_dirs(pod).map(|(volume, _)| of(&usage.volumes, &volume.name)).sum();
    let all = volumes + usage.containers.values().sum::<u64>();
    let pod_limit = resources::peak_of_containers(pod, |c| resources::limit(c, RESOURCE).map_or(0, quantity::value));
    if pod_limit > 0 && exceeds(all, pod_limit) {
        let limit = quantity::format_binary(pod_limit);
        let text = format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. ");
        return Some(Reason::new(EVICTED, text));
    }
    pod::containers(pod).iter().chain(pod::init_containers(pod)).find_map(|container| {
        let limit = resources::limit(container, RESOURCE).filter(|limit| quantity::value(limit) > 0)?;
        let name = &container.name;
        let text = format!("Container {name} exceeded its local ephemeral storage limit {:?}. ", limit.0);
        exceeds(of(&usage.containers, name), quantity::value(limit)).then(|| Reason::new(EVICTED, text))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod_of;

    #[test]
    fn exceeded_limits_cause_an_eviction() {
        let limited = |name: &str| json!({"name": name, "image": "i", "resources": {"limits": {RESOURCE: "1Ki"}}});
        let pod = pod_of(json!({
            "containers": [limited("a"), limited("b")],
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "512"}}, {"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "1"}}],
        }));
        assert!(has_limits(&pod));
        assert!(!has_limits(&pod_of(
            json!({"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "emptyDir": {}}]})
        )));
        let check = |volume: u64, a: u64, b: u64, expected: Option<&str>| {
            let usage = DiskUsage {
                volumes: [("v".to_owned(), volume), ("m".to_owned(), 100)].into(),
                containers: [("a".to_owned(), a), ("b".to_owned(), b)].into(),
            };
            assert_eq!(eviction_reason(&pod, &usage).map(|why| why.message).as_deref(), expected);
        };
        check(512, 1024, 0, None);
        check(513, 0, 0, Some("Usage of EmptyDir volume \"v\" exceeds the limit \"512\". "));
        check(0, 1025, 0, Some("Container a exceeded its local ephemeral storage limit \"1Ki\". "));
        let pod_limit = "Pod ephemeral local storage usage exceeds the total limit of containers 2Ki. ";
        check(500, 1000, 1000, Some(pod_limit));
    }

    #[test]
    fn huge_page_volumes_and_zero_limits_are_ignored() {
        let limited = |name: &str, to: &str| json!({"name": name, "resources": {"limits": {RESOURCE: to}}});
        let volume = json!({"name": "v", "emptyDir": {"medium": "HugePages-2Mi"}});
        let pod = pod_of(json!({"containers": [limited("a", "0"), limited("b", "1Ki")], "volumes": [volume]}));
        let usage = DiskUsage { volumes: [("v".to_owned(), 2 << 20)].into(), containers: [("a".to_owned(), 1)].into() };
        assert!(eviction_reason(&pod, &usage).is_none());
    }
}
