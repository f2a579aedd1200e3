//! Finds pods that could no longer share a volume once it is mounted with their SELinux label (KEP 1710). Pure.
//!
//! Pods on different nodes count too, because they can be scheduled onto one.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use host_setup::rest::each;
use serde_json::Value;

/// The in-tree volume sources that are translated to CSI, with their driver and the field that identifies a volume.
const CSI_MIGRATED_SOURCES: [(&str, &str, &str); 7] = [
    ("awsElasticBlockStore", "ebs.csi.aws.com", "volumeID"),
    ("azureDisk", "disk.csi.azure.com", "diskURI"),
    ("azureFile", "file.csi.azure.com", "shareName"),
    ("cinder", "cinder.csi.openstack.org", "volumeID"),
    ("gcePersistentDisk", "pd.csi.storage.gke.io", "pdName"),
    ("portworxVolume", "pxd.portworx.com", "volumeID"),
    ("vsphereVolume", "csi.vsphere.vmware.com", "volumePath"),
];
const MAX_PODS_SHOWN: usize = 3;

/// How a container needs a volume to be mounted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SelinuxMount {
    Context(String),
    /// The volume is mounted without an SELinux label. The string says why.
    Plain(&'static str),
}

/// Collects CSIDrivers, then PersistentVolumes, then pods.
#[derive(Default)]
pub struct VolumeSharing {
    drivers: BTreeSet<String>,
    /// The volume behind each PVC, by namespace and name.
    claims: BTreeMap<(String, String), String>,
    /// The pods of each volume.
    users: BTreeMap<String, BTreeMap<SelinuxMount, BTreeSet<String>>>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl VolumeSharing {
    pub fn add_driver(&mut self, driver: &Value) {
        self.drivers.extend((driver["spec"]["seLinuxMount"] == true).then(|| meta::name(driver).to_owned()));
    }

    /// Returns the identity of a volume whose driver supports mount contexts. Two PVs can refer to the same one.
    fn volume_identity(&self, source: &Value) -> Option<String> {
        let migrated = CSI_MIGRATED_SOURCES.iter().find(|(field, ..)| source[field].is_object());
        let csi = (text(&source["csi"]["driver"]), text(&source["csi"]["volumeHandle"]));
        let (driver, handle) = migrated.map_or(csi, |(field, driver, id)| (*driver, text(&source[field][id])));
        (self.drivers.contains(driver) && !handle.is_empty()).then(|| format!("{handle} of {driver}"))
    }

    pub fn add_volume(&mut self, volume: &Value) {
        let (spec, claim) = (&volume["spec"], &volume["spec"]["claimRef"]);
        // ReadWriteOncePod volumes are already mounted with a context in 1.36, so the new version changes nothing.
        let changes = spec["volumeMode"] != "Block" && !each(&spec["accessModes"]).any(|it| it == "ReadWriteOncePod");
        if let Some(id) = self.volume_identity(spec).filter(|_| changes) {
            self.claims.insert((text(&claim["namespace"]).to_owned(), text(&claim["name"]).to_owned()), id);
        }
    }

    pub fn add_pod(&mut self, pod: &Value) {
        if matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
            return;
        }
        let (spec, namespace, name) = (&pod["spec"], meta::namespace(pod), meta::name(pod));
        for volume in each(&spec["volumes"]) {
            let claim = match volume["persistentVolumeClaim"]["claimName"].as_str() {
                Some(claim) => Some(claim.to_owned()),
                None => volume["ephemeral"].is_object().then(|| format!("{name}-{}", text(&volume["name"]))),
            };
            let bound = claim.and_then(|claim| self.claims.get(&(namespace.to_owned(), claim)).cloned());
            let Some(id) = bound.or_else(|| self.volume_identity(volume)) else { continue };
            let containers = ["initContainers", "containers", "ephemeralContainers"].map(|list| each(&spec[list]));
            let uses = |container: &&Value| each(&container["volumeMounts"]).any(|it| it["name"] == volume["name"]);
            for container in containers.into_iter().flatten().filter(uses) {
                let mount = required_mount(&spec["securityContext"], &container["securityContext"]);
                self.users
                    .entry(id.clone())
                    .or_default()
                    .entry(mount)
                    .or_default()
                    .insert(format!("{namespace}/{name}"));
            }
        }
    }

    /// Describes each volume whose users need different mounts.
    pub fn conflicts(&self) -> impl Iterator<Item = String> {
        let describe = |(mount, pods): (&SelinuxMount, &BTreeSet<String>)| {
            let more = if pods.len() > MAX_PODS_SHOWN { ", ..." } else { "" };
            let pods = Vec::from_iter(pods.iter().take(MAX_PODS_SHOWN).map(String::as_str)).join(", ");
            match mount {
                SelinuxMount::Context(label) => format!("{pods}{more} ({label})"),
                SelinuxMount::Plain(reason) => format!("{pods}{more} ({reason})"),
            }
        };
        let has_context =
            |mounts: &BTreeMap<_, _>| mounts.keys().any(|mount| matches!(mount, SelinuxMount::Context(_)));
        let conflicts = self.users.iter().filter(move |(_, mounts)| mounts.len() > 1 && has_context(mounts));
        conflicts.map(move |(id, mounts)| {
            format!("pods {} share volume {id}", Vec::from_iter(mounts.iter().map(describe)).join(" and "))
        })
    }
}

/// Returns how a container's volumes must be mounted, given the security contexts of the pod and the container.
fn required_mount(pod: &Value, container: &Value) -> SelinuxMount {
    let options = if container["seLinuxOptions"].is_object() { container } else { pod };
    let [user, level] = ["user", "level"].map(|field| text(&options["seLinuxOptions"][field]));
    match level {
        _ if pod["seLinuxChangePolicy"] == "Recursive" => SelinuxMount::Plain("Recursive"),
        _ if container["privileged"] == true => SelinuxMount::Plain("privileged"),
        "" => SelinuxMount::Plain("no SELinux level"),
        // A file's label has neither the role nor the type of the process.
        _ => SelinuxMount::Context(format!("{}:{level}", if user.is_empty() { "system_u" } else { user })),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn conflicts(driver: &str, volume: &Value, contexts: [(&Value, &Value); 2]) -> Vec<String> {
        let mut sharing = VolumeSharing::default();
        sharing.add_driver(&json!({"metadata": {"name": driver}, "spec": {"seLinuxMount": true}}));
        sharing.add_driver(&json!({"metadata": {"name": "plain"}, "spec": {"seLinuxMount": false}}));
        for (name, (pod, container)) in ["a", "b"].into_iter().zip(contexts) {
            let mut spec = volume.clone();
            spec["claimRef"] = json!({"namespace": "n", "name": name});
            sharing.add_volume(&json!({"spec": spec}));
            sharing.add_pod(&json!({"metadata": {"namespace": "n", "name": name}, "spec": {
                "securityContext": pod,
                "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
                "containers": [{"securityContext": container, "volumeMounts": [{"name": "v"}]}, {}],
            }}));
        }
        sharing.conflicts().collect()
    }

    #[test]
    fn only_different_mounts_of_a_volume_with_contexts_conflict() {
        let level = |level: &str| json!({"seLinuxOptions": {"level": level}});
        let (one, two, none, privileged) = (&level("s0:c1"), &level("s0:c2"), &json!({}), &json!({"privileged": true}));
        let recursive = |level: &str| json!({"seLinuxChangePolicy": "Recursive", "seLinuxOptions": {"level": level}});
        let csi = json!({"csi": {"driver": "d", "volumeHandle": "h"}});
        let different = [(one, none), (two, none)];
        let expected = "pods n/a (system_u:s0:c1) and n/b (system_u:s0:c2) share volume h of d";
        assert_eq!(conflicts("d", &csi, different), [expected]);
        for (contexts, count) in [
            ([(one, none), (two, one)], 0),
            ([(one, none), (none, privileged)], 1),
            ([(one, none), (none, none)], 1),
            ([(none, none), (none, privileged)], 0),
            ([(one, none), (&recursive("s0:c1"), none)], 1),
            ([(&recursive("s0:c1"), none), (&recursive("s0:c2"), none)], 0),
        ] {
            assert_eq!(conflicts("d", &csi, contexts).len(), count, "{contexts:?}");
        }
        for (driver, volume, count) in [
            ("d", json!({"csi": {"driver": "plain", "volumeHandle": "h"}}), 0),
            ("d", json!({"csi": csi["csi"], "volumeMode": "Block"}), 0),
            ("d", json!({"nfs": {}}), 0),
            ("ebs.csi.aws.com", json!({"awsElasticBlockStore": {"volumeID": "h"}}), 1),
        ] {
            assert_eq!(conflicts(driver, &volume, different).len(), count, "{volume}");
        }
    }
}
