//! Security features that need runtime support: user namespaces, strict supplemental groups and recursive read-only
//! mounts.
//!
//! A runtime ignores fields that it does not know, which would leave the pod less isolated than it requested. So the
//! runtime's features are checked first, and the pod does not start without them.

use cri::v1::{
    ContainerConfig, IdMapping, NamespaceMode, PodSandboxConfig, RuntimeHandlerFeatures, StatusRequest, UserNamespace,
};
use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasLocks, HasSettings};
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::settings::Settings;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::subids::{self, BLOCK_SIZE};

dependencies! {
    /// Dependencies of user namespace allocation and runtime feature checks.
    pub trait IsolationDeps: HasCri + HasLocks + HasSettings {}
}

const CHECKPOINT_NAME: &str = "range";

/// The first host ID of a pod's user namespace (KEP-127).
#[derive(Serialize, Deserialize)]
struct IdRange(u32);

impl Checkpoint for IdRange {
    const FOLDER: &str = "users";
}

#[derive(Clone, Debug, Default)]
pub struct Isolation {
    id_mapping: Option<IdMapping>,
    supports_recursive_read_only: bool,
}

fn mounts(container: &Container) -> impl Iterator<Item = &VolumeMount> {
    container.volume_mounts.iter().flatten()
}

fn wants_recursive_read_only(mount: &VolumeMount) -> bool {
    matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"))
}

pub(crate) fn has_strict_groups(pod: &Pod) -> bool {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    context.is_some_and(|context| context.supplemental_groups_policy.as_deref() == Some("Strict"))
}

impl Isolation {
    /// Returns whether the pod uses any of these features.
    pub fn is_requested(pod: &Pod) -> bool {
        let ephemeral = spec::ephemeral_containers(pod);
        let mut all = spec::init_and_regular_containers(pod).chain(&ephemeral);
        uses_user_namespace(pod)
            || has_strict_groups(pod)
            || all.any(|container| mounts(container).any(wants_recursive_read_only))
    }

    pub async fn new(deps: &dyn IsolationDeps, pod: &Pod, handler: &str) -> Result<Self, String> {
        let status = deps.cri().status(StatusRequest { verbose: false }).await.map_err(|error| error.to_string())?;
        let features = status.runtime_handlers.iter().find(|of| of.name == handler).and_then(|of| of.features);
        let RuntimeHandlerFeatures { recursive_read_only_mounts, user_namespaces } = features.unwrap_or_default();
        if has_strict_groups(pod) && !status.features.is_some_and(|features| features.supplemental_groups_policy) {
            return Err("SupplementalGroupsPolicy=Strict is not supported in this node".to_owned());
        }
        if uses_user_namespace(pod) && !user_namespaces {
            return Err(format!("RuntimeClass handler {handler:?} does not support user namespaces"));
        }
        let id_mapping = if uses_user_namespace(pod) {
            Some(allocate_range(deps.settings(), deps.locks(), pod).await?)
        } else {
            None
        };
        Ok(Self { id_mapping, supports_recursive_read_only: recursive_read_only_mounts })
    }

    fn user_namespace(&self) -> Option<UserNamespace> {
        self.id_mapping.map(|ids| UserNamespace { mode: NamespaceMode::Pod.into(), uids: vec![ids], gids: vec![ids] })
    }

    pub fn apply_to_sandbox(&self, config: &mut PodSandboxConfig) {
        let context = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut());
        if let Some(options) = context.and_then(|context| context.namespace_options.as_mut()) {
            options.userns_options = self.user_namespace();
        }
    }

    /// Applies the features to a container's configuration, whose first mounts must be the container's own, in their
    /// order.
    pub fn apply_to_container(&self, container: &Container, config: &mut ContainerConfig) -> Result<(), String> {
        let context = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut());
        if let Some(options) = context.and_then(|context| context.namespace_options.as_mut()) {
            options.userns_options = self.user_namespace();
        }
        for mount in &mut config.mounts {
            (mount.uid_mappings, mount.gid_mappings) =
                (Vec::from_iter(self.id_mapping), Vec::from_iter(self.id_mapping));
        }
        for (volume_mount, mount) in mounts(container)
            .zip(&mut config.mounts)
            .filter(|(volume_mount, _)| wants_recursive_read_only(volume_mount))
        {
            if !self.supports_recursive_read_only && volume_mount.recursive_read_only.as_deref() == Some("Enabled") {
                let name = &volume_mount.name;
                return Err(format!(
                    "volume {name:?} requested recursive read-only mode, but it is not supported by the runtime"
                ));
            }
            mount.recursive_read_only = self.supports_recursive_read_only;
        }
        Ok(())
    }
}

fn uses_user_namespace(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false))
}

/// The first host ID of each of the `blocks`. The order depends on the pod's UID, so that a range is rarely reused at
/// once or shared with a pod on another node.
fn candidate_ranges(uid: &str, blocks: std::ops::Range<u32>) -> impl Iterator<Item = u32> {
    let (count, hash) = (blocks.end - blocks.start, Sha256::digest(uid));
    let start = u32::from(u16::from_be_bytes([hash[0], hash[1]]));
    (start..start + count).map(move |nth| (nth % count + blocks.start) * BLOCK_SIZE)
}

async fn allocate_range(settings: &Settings, locks: &KeyedMutex, pod: &Pod) -> Result<IdMapping, String> {
    let (dir, _guard) = (settings.pod_dir(spec::uid(pod)), locks.lock(IdRange::FOLDER).await);
    let first = match checkpoint::read(&dir, CHECKPOINT_NAME) {
        Some(IdRange(first)) => first,
        None => {
            let taken = checkpoint::read_all_pods::<IdRange>(&settings.pods_dir());
            let free = candidate_ranges(spec::uid(pod), subids::read()?)
                .find(|first| taken.iter().all(|range| range.0 != *first));
            let first = free.ok_or("no free UID/GID range is left on this node for the pod's user namespace")?;
            checkpoint::write(&dir, CHECKPOINT_NAME, &IdRange(first))?;
            first
        }
    };
    Ok(IdMapping { host_id: first, container_id: 0, length: BLOCK_SIZE })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_prefer_different_ranges_and_never_get_the_hosts() {
        let by_default = |uid: &'static str| candidate_ranges(uid, subids::DEFAULT_BLOCKS);
        assert_ne!(by_default("a").next(), by_default("b").next());
        let all = std::collections::BTreeSet::from_iter(by_default("a"));
        assert!(all.into_iter().eq((65_536..1 << 31).step_by(65_536)));
        assert!(candidate_ranges("a", 3..4).eq([196_608]));
    }

    #[test]
    fn recursive_read_only_needs_runtime_support_unless_if_possible() {
        let confined = |mode: &str, supports_recursive_read_only: bool| {
            let mounts = json!([{"name": "v", "mountPath": "/v", "recursiveReadOnly": mode}]);
            let container = serde_json::from_value(json!({"name": "c", "volumeMounts": mounts})).expect("a container");
            let mut config = ContainerConfig { mounts: vec![Default::default()], ..ContainerConfig::default() };
            let done = Isolation { id_mapping: None, supports_recursive_read_only }
                .apply_to_container(&container, &mut config);
            done.ok().map(|()| config.mounts[0].recursive_read_only)
        };
        assert_eq!([confined("Enabled", true), confined("Enabled", false)], [Some(true), None]);
        assert_eq!([confined("IfPossible", false), confined("Disabled", true)], [Some(false); 2]);
    }
}
