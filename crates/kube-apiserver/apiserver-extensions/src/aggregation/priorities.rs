//! The order of groups and versions in discovery. Clients use the first one that has the resource they look for.

/// Higher priorities come first. Groups are ordered before their versions are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Priority {
    pub group: i32,
    pub version: i32,
}

/// The priority of groups defined by CRDs.
pub const CUSTOM: Priority = Priority { group: 1000, version: 100 };

/// Upstream's priorities of the built-in APIs: group, version, group priority and version priority.
const BUILTIN: &[(&str, &str, i32, i32)] = &[
    ("", "v1", 18_000, 1),
    ("apps", "v1", 17_800, 15),
    ("events.k8s.io", "v1", 17_750, 15),
    ("authentication.k8s.io", "v1", 17_700, 15),
    ("authorization.k8s.io", "v1", 17_600, 15),
    ("autoscaling", "v1", 17_500, 15),
    ("autoscaling", "v2", 17_500, 30),
    ("batch", "v1", 17_400, 15),
    ("certificates.k8s.io", "v1", 17_300, 15),
    ("certificates.k8s.io", "v1beta1", 17_300, 9),
    ("networking.k8s.io", "v1", 17_200, 15),
    ("policy", "v1", 17_100, 15),
    ("rbac.authorization.k8s.io", "v1", 17_000, 15),
    ("storage.k8s.io", "v1", 16_800, 15),
    ("apiextensions.k8s.io", "v1", 16_700, 15),
    ("admissionregistration.k8s.io", "v1", 16_700, 15),
    ("scheduling.k8s.io", "v1", 16_600, 15),
    ("scheduling.k8s.io", "v1alpha2", 16_600, 1),
    ("coordination.k8s.io", "v1", 16_500, 15),
    ("node.k8s.io", "v1", 16_300, 15),
    ("discovery.k8s.io", "v1", 16_200, 15),
    ("resource.k8s.io", "v1", 16_200, 21),
    ("resource.k8s.io", "v1beta2", 16_200, 15),
    ("flowcontrol.apiserver.k8s.io", "v1", 16_100, 21),
    ("storagemigration.k8s.io", "v1", 15_800, 15),
    ("storagemigration.k8s.io", "v1beta1", 15_800, 9),
];

/// Returns the priority of a version whose APIService sets no other. The group of APIServices has no APIService itself,
/// and comes first.
pub fn default(group: &str, version: &str) -> Priority {
    if group == super::GROUP {
        return Priority { group: i32::MAX, version: 1 };
    }
    let state = BUILTIN.iter().find(|(g, v, ..)| (*g, *v) == (group, version));
    state.map_or(CUSTOM, |&(_, _, group, version)| Priority { group, version })
}

#[cfg(test)]
mod tests {
    use api::table::Table;

    use super::*;

    #[test]
    fn every_built_in_group_has_a_priority() {
        for (group, version) in Table::builtin().group_versions() {
            assert_ne!(default(group, version), CUSTOM, "{group}/{version}");
        }
    }
}
