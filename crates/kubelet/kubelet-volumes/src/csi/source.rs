//! Builds the parameters of CSI calls from a PV or an inline volume, and from the driver's CSIDriver object.

use std::collections::HashMap;

use api::volumes::claim_of;
use client::Key;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod,
    Secret, SecretReference, ServiceAccountTokenProjection, Volume,
};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use kube::Api;
use kubelet_common::object_cache;
use kubelet_devices::plugins::wire::csi::volume_capability::access_mode::Mode;
use kubelet_devices::plugins::wire::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
use kubelet_devices::plugins::wire::csi::{NodePublishVolumeRequest, VolumeCapability};
use kubelet_devices::plugins::{CsiDriver, NodeCapability};
use podsync::pod as spec;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{CsiDeps, Result, VolumeState, path_text};
use crate::fs_group::FsGroup;
use crate::volume::{is_read_only_pvc, list};

const TOKENS_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";

#[derive(Default)]
pub struct CsiSource {
    /// The name of the PV, or of an inline volume in its pod.
    pub name: String,
    pub driver: String,
    pub handle: String,
    pub attributes: HashMap<String, String>,
    pub read_only: bool,
    pub is_block: bool,
    pub driver_spec: CSIDriverSpec,
    /// The PVC and its PV, or `None` for a volume that the pod defines inline.
    pub claim: Option<Box<(PersistentVolumeClaim, PersistentVolume)>>,
    pub stage_secret: Option<Key>,
    pub expand_secret: Option<Key>,
    publish_secret: Option<Key>,
    fs_type: String,
    mount_options: Vec<String>,
    access_modes: Vec<String>,
    is_migrated_inline: bool,
}

pub fn sha256_hex(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

pub async fn fetch_secret(api: Option<&kube::Client>, key: Option<&Key>) -> Result<HashMap<String, String>> {
    let Some((key, client)) = key.zip(api.cloned()) else { return Ok(HashMap::new()) };
    if !object_cache::is_valid_name(&key.name) {
        return Err(format!("invalid Secret name {:?}", key.name));
    }
    let found = Api::<Secret>::namespaced(client, &key.namespace).get(&key.name).await;
    let data = found.map_err(|error| format!("failed to find the secret {key}: {error}"))?.data.unwrap_or_default();
    Ok(data.into_iter().map(|(name, value)| (name, String::from_utf8_lossy(&value.0).into_owned())).collect())
}

/// Returns the CSIDriver's spec, or the defaults if there is none. Fails if it does not support the lifecycle `mode`.
async fn driver_spec(api: Option<&kube::Client>, driver: &str, mode: &str) -> Result<CSIDriverSpec> {
    let client = api.cloned().ok_or("CSI volumes are not supported in standalone mode (no --kubeconfig)")?;
    let found = Api::<CSIDriver>::all(client).get_opt(driver).await.map_err(|error| error.to_string())?;
    let driver_spec = found.map(|driver| driver.spec).unwrap_or_default();
    let modes = driver_spec.volume_lifecycle_modes.clone().unwrap_or_else(|| vec!["Persistent".to_owned()]);
    if !modes.iter().any(|known| known == mode) {
        return Err(format!("volume mode {mode:?} not supported by driver {driver} (only supports {modes:?})"));
    }
    Ok(driver_spec)
}

impl CsiSource {
    pub async fn inline(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, csi: &CSIVolumeSource) -> Result<Self> {
        Ok(Self {
            name: volume.name.clone(),
            driver: csi.driver.clone(),
            handle: format!("csi-{}", sha256_hex(&format!("{}{}", spec::uid(pod), volume.name))),
            attributes: csi.volume_attributes.clone().into_iter().flatten().collect(),
            read_only: csi.read_only == Some(true),
            driver_spec: driver_spec(deps.api(), &csi.driver, "Ephemeral").await?,
            publish_secret: csi.node_publish_secret_ref.as_ref().map(|of| Key::new(spec::namespace(pod), &of.name)),
            fs_type: csi.fs_type.clone().unwrap_or_default(),
            ..Self::default()
        })
    }

    pub(crate) async fn persistent(
        deps: &dyn CsiDeps,
        pod: &Pod,
        volume: &Volume,
        (claim, bound): (PersistentVolumeClaim, PersistentVolume),
        csi: CSIPersistentVolumeSource,
    ) -> Result<Self> {
        let pv_spec = bound.spec.clone().unwrap_or_default();
        // A PVC that the pod uses in two volumes is published once, so it is read-only only if both are.
        let mut uses = list(pod).iter().filter(|other| claim_of(pod, other) == claim_of(pod, volume));
        let is_read_only = uses.all(is_read_only_pvc);
        Ok(Self {
            name: bound.metadata.name.clone().unwrap_or_default(),
            read_only: is_read_only || csi.read_only == Some(true),
            claim: Some(Box::new((claim, bound))),
            ..Self::from_pv_spec(deps, pv_spec, csi).await?
        })
    }

    /// Translates a pod's in-tree volume, which is attached and staged like a PV. Returns `None` for other types.
    pub(crate) async fn from_in_tree(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume) -> Result<Option<Self>> {
        let translated = csi_translation::inline(volume, spec::namespace(pod)).map_err(|error| error.to_string())?;
        let Some((csi, translated)) = translated.and_then(|mut it| Some((it.csi.take()?, it))) else { return Ok(None) };
        let source = Self::from_pv_spec(deps, translated, csi).await?;
        Ok(Some(Self { name: volume.name.clone(), is_migrated_inline: true, ..source }))
    }

    /// Whether the volume outlives the pod.
    pub(super) fn is_persistent(&self) -> bool {
        self.claim.is_some() || self.is_migrated_inline
    }

    async fn from_pv_spec(
        deps: &dyn CsiDeps,
        pv_spec: PersistentVolumeSpec,
        csi: CSIPersistentVolumeSource,
    ) -> Result<Self> {
        let key =
            |of: Option<SecretReference>| of.and_then(|of| Some(Key { namespace: of.namespace?, name: of.name? }));
        Ok(Self {
            driver_spec: driver_spec(deps.api(), &csi.driver, "Persistent").await?,
            driver: csi.driver,
            handle: csi.volume_handle,
            attributes: csi.volume_attributes.into_iter().flatten().collect(),
            read_only: csi.read_only == Some(true),
            is_block: pv_spec.volume_mode.as_deref() == Some("Block"),
            stage_secret: key(csi.node_stage_secret_ref),
            expand_secret: key(csi.node_expand_secret_ref),
            publish_secret: key(csi.node_publish_secret_ref),
            fs_type: csi.fs_type.unwrap_or_default(),
            mount_options: pv_spec.mount_options.unwrap_or_default(),
            access_modes: pv_spec.access_modes.unwrap_or_default(),
            ..Self::default()
        })
    }

    pub(super) fn capability(&self, pod: &Pod, driver: &CsiDriver, state: &VolumeState) -> VolumeCapability {
        let context = state.selinux_context.as_ref().map(|label| format!("context=\"{label}\""));
        let group = FsGroup::of(pod).filter(|_| driver.capabilities.contains(&NodeCapability::VolumeMountGroup));
        let mount = MountVolume {
            fs_type: self.fs_type.clone(),
            mount_flags: self.mount_options.iter().cloned().chain(context).collect(),
            volume_mount_group: group.map(|group| group.id.to_string()).unwrap_or_default(),
        };
        let supports_multi_writer = driver.capabilities.contains(&NodeCapability::SingleNodeMultiWriter);
        let mode = match self.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
            Some("ReadWriteMany") => Mode::MultiNodeMultiWriter,
            Some("ReadWriteOncePod") if supports_multi_writer => Mode::SingleNodeSingleWriter,
            _ if supports_multi_writer => Mode::SingleNodeMultiWriter,
            _ => Mode::SingleNodeWriter,
        };
        VolumeCapability {
            access_type: Some(if self.is_block { AccessType::Block(BlockVolume {}) } else { AccessType::Mount(mount) }),
            access_mode: Some(AccessMode { mode: mode.into() }),
        }
    }

    /// Returns the `fsGroup`, if the kubelet has to apply it:
    /// <https://kubernetes-csi.github.io/docs/support-fsgroup.html>
    pub(super) fn fs_group_to_apply(&self, pod: &Pod, driver: &CsiDriver) -> Option<FsGroup> {
        let is_single_node =
            !self.is_persistent() || self.access_modes.iter().any(|mode| mode.starts_with("ReadWriteOnce"));
        let is_wanted = match self.driver_spec.fs_group_policy.as_deref() {
            Some("File") => true,
            Some("None") => false,
            _ => is_single_node && !self.fs_type.is_empty(),
        };
        let is_kubelet_responsible =
            !self.read_only && !self.is_block && !driver.capabilities.contains(&NodeCapability::VolumeMountGroup);
        FsGroup::of(pod).filter(|_| is_wanted && is_kubelet_responsible)
    }

    pub(super) async fn publish_request(
        &self,
        deps: &dyn CsiDeps,
        pod: &Pod,
        driver: &CsiDriver,
        state: &VolumeState,
        publish_context: HashMap<String, String>,
    ) -> Result<NodePublishVolumeRequest> {
        let (mut secrets, mut context) =
            (fetch_secret(deps.api(), self.publish_secret.as_ref()).await?, self.attributes.clone());
        if self.driver_spec.pod_info_on_mount == Some(true) {
            context.extend(self.pod_info(pod));
        }
        if let Some(tokens) = self.service_account_tokens(deps, pod).await? {
            let are_secret = self.driver_spec.service_account_token_in_secrets == Some(true);
            (if are_secret { &mut secrets } else { &mut context }).insert(TOKENS_KEY.to_owned(), tokens);
        }
        Ok(NodePublishVolumeRequest {
            volume_id: self.handle.clone(),
            publish_context,
            staging_target_path: path_text(state.staging.as_ref()),
            target_path: path_text(Some(&state.target)),
            volume_capability: Some(self.capability(pod, driver, state)),
            readonly: self.read_only,
            secrets,
            volume_context: context,
        })
    }

    fn pod_info(&self, pod: &Pod) -> [(String, String); 5] {
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or_default();
        let all = [
            ("pod.name", spec::name(pod)),
            ("pod.namespace", spec::namespace(pod)),
            ("pod.uid", spec::uid(pod)),
            ("serviceAccount.name", account),
            ("ephemeral", if self.is_persistent() { "false" } else { "true" }),
        ];
        all.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned()))
    }

    async fn service_account_tokens(&self, deps: &dyn CsiDeps, pod: &Pod) -> Result<Option<String>> {
        let mut tokens = serde_json::Map::new();
        for request in self.driver_spec.token_requests.iter().flatten() {
            let (audience, expiration_seconds) = (Some(request.audience.clone()), request.expiration_seconds);
            // The path is only a cache key. It is absolute, so it cannot collide with that of a projected file.
            let wanted = ServiceAccountTokenProjection {
                audience,
                expiration_seconds,
                path: format!("/{}", request.audience),
                user: None,
            };
            let token = deps.tokens().get(pod, &self.name, &wanted).await.map_err(|error| error.to_string())?;
            tokens.insert(request.audience.clone(), json!({"token": token.text, "expirationTimestamp": token.expires}));
        }
        Ok((!tokens.is_empty()).then(|| json!(tokens).to_string()))
    }
}
