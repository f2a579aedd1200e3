//! Allows only the volume types meant for pods. All others must be used through a PVC.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Volume;

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, plural, quoted};

const ALLOWED: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// Returns the type of a volume, or `None` if that type is allowed.
fn restricted_kind(volume: &Volume) -> Option<&'static str> {
    match crate::defaults::volume::source_names(volume)[..] {
        ref sources if sources.iter().any(|source| ALLOWED.contains(source)) => None,
        ["cephFS", ..] => Some("cephfs"),
        [first, ..] => Some(first),
        [] => Some("unknown"),
    }
}

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let volumes = pod.spec.volumes.iter().flatten().filter_map(|v| Some((v.name.as_str(), restricted_kind(v)?)));
    let (names, kinds): (Vec<&str>, BTreeSet<&str>) = volumes.unzip();
    let detail = || {
        let (volumes, uses) = (plural("volume", "volumes", names.len()), plural("uses", "use", names.len()));
        let types = plural("restricted volume type", "restricted volume types", kinds.len());
        format!("{volumes} {} {uses} {types} {}", quoted(&names), quoted(&kinds))
    };
    (!names.is_empty()).then(|| Violation { reason: "restricted volume types", detail: detail() })
}
