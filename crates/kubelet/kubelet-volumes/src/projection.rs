//! Computes the files of configMap, secret, downwardAPI and projected volumes, by treating all as projected volumes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapProjection, DownwardAPIProjection, KeyToPath, Pod, Secret, SecretProjection, Volume,
    VolumeProjection,
};
use kubelet_common::object_cache::ObjectCache;
use kubelet_runtime::downward_api::{self, DownwardValues};
use podsync::pod as spec;

use crate::atomic_writer::{File, Files};
use crate::token::Tokens;
use crate::volume::Result;
use crate::{certificates, fs_group};

const DEFAULT_MODE: i32 = 0o644;
/// The maximum total size of one volume, whose thousands of items could all reference the same large key.
const MAX_BYTES: usize = 64 << 20;

pub struct Projection {
    /// Upstream's directory name for volumes of this type.
    pub plugin: &'static str,
    pub sources: Vec<VolumeProjection>,
    pub default_mode: i32,
    /// Whether the volume is a tmpfs, so that secrets are never written to disk.
    pub in_memory: bool,
}

pub(crate) struct Payload {
    pub files: Files,
    pub refresh_at: Option<Timestamp>,
}

pub fn projection_of(volume: &Volume) -> Option<Projection> {
    let mode = |mode: Option<i32>| mode.unwrap_or(DEFAULT_MODE);
    let single = |plugin, source: VolumeProjection, default_mode, in_memory| {
        Some(Projection { plugin, sources: vec![source], default_mode, in_memory })
    };
    if let Some(s) = &volume.config_map {
        let config_map = ConfigMapProjection { items: s.items.clone(), name: s.name.clone(), optional: s.optional };
        let source = VolumeProjection { config_map: Some(config_map), ..VolumeProjection::default() };
        return single("configmap", source, mode(s.default_mode), false);
    }
    if let Some(s) = &volume.secret {
        let name = s.secret_name.clone().unwrap_or_default();
        let secret = SecretProjection { items: s.items.clone(), name, optional: s.optional };
        let source = VolumeProjection { secret: Some(secret), ..VolumeProjection::default() };
        return single("secret", source, mode(s.default_mode), true);
    }
    if let Some(s) = &volume.downward_api {
        let downward_api = Some(DownwardAPIProjection { items: s.items.clone() });
        let source = VolumeProjection { downward_api, ..VolumeProjection::default() };
        return single("downward-api", source, mode(s.default_mode), true);
    }
    let s = volume.projected.as_ref()?;
    let sources = s.sources.clone().unwrap_or_default();
    Some(Projection { plugin: "projected", sources, default_mode: mode(s.default_mode), in_memory: true })
}

/// Computes the files of the volume that `certificates` was created for.
pub(crate) async fn payload(
    objects: &ObjectCache,
    tokens: &Tokens,
    projection: &Projection,
    downward: &DownwardValues,
    certificates: &certificates::VolumeSetup<'_>,
) -> Result<Payload> {
    let (pod, deadline) = (certificates.pod, certificates.start_requests(&projection.sources));
    let mut builder = FilesBuilder { files: Files::new(), default_mode: projection.default_mode, total_bytes: 0 };
    let (namespace, mut refresh_at) = (spec::namespace(pod), None);
    for (index, source) in projection.sources.iter().enumerate() {
        if let Some(source) = &source.config_map {
            let found = objects.config_map(namespace, &source.name).await.map_err(|e| e.to_string())?;
            builder.add_config_map(source, found.as_deref())?;
        } else if let Some(source) = &source.secret {
            let found = objects.secret(namespace, &source.name).await.map_err(|e| e.to_string())?;
            builder.add_secret(source, found.as_deref())?;
        } else if let Some(source) = &source.downward_api {
            builder.add_downward_api(pod, source, downward)?;
        } else if let Some(source) = &source.service_account_token {
            let token = tokens.get(pod, certificates.volume, source).await;
            let token = token.map_err(|e| format!("failed to fetch token: {e}"))?;
            refresh_at = refresh_at.into_iter().chain([token.refresh_at]).min();
            restrict_to_pod(pod, builder.add(&source.path, token.text.as_bytes(), None)?);
        } else if let Some(source) = &source.cluster_trust_bundle {
            let anchors = Box::pin(certificates.trust_bundle(source, deadline)).await?;
            restrict_to_pod(pod, builder.add(&source.path, anchors.as_bytes(), None)?);
        } else if let Some(source) = &source.pod_certificate {
            for (path, text) in Box::pin(certificates.pod_certificate(index, source, deadline)).await? {
                restrict_to_pod(pod, builder.add(path, text.as_bytes(), None)?);
            }
        } else if *source != VolumeProjection::default() {
            return Err("projected volume source type is not supported on this node".into());
        }
    }
    Ok(Payload { files: builder.files, refresh_at })
}

/// Collects the files of a volume, up to [`MAX_BYTES`].
struct FilesBuilder {
    files: Files,
    default_mode: i32,
    total_bytes: usize,
}

impl FilesBuilder {
    /// Adds a file, or replaces that of an earlier source.
    fn add(&mut self, path: &str, data: &[u8], mode: Option<i32>) -> Result<&mut File> {
        self.total_bytes += data.len();
        if self.total_bytes > MAX_BYTES {
            return Err(format!("total size of the volume's files is larger than {} MiB", MAX_BYTES >> 20));
        }
        let mode = u32::try_from(mode.unwrap_or(self.default_mode)).unwrap_or(0o644) & 0o777;
        Ok(self.files.entry(path.to_owned()).insert_entry(File { data: data.into(), mode, uid: None }).into_mut())
    }

    /// Adds all keys, or the listed `items` under their paths. `missing` is the error message for an absent key, or
    /// `None` if the source is optional.
    fn add_keys(&mut self, data: &BTreeMap<&str, &[u8]>, items: &[KeyToPath], missing: Option<&str>) -> Result<()> {
        if items.is_empty() {
            return data.iter().try_for_each(|(key, data)| self.add(key, data, None).map(drop));
        }
        for item in items {
            if let Some(data) = data.get(&*item.key) {
                self.add(&item.path, data, item.mode)?;
            } else if let Some(message) = missing {
                return Err(format!("{message}: {}", item.key));
            }
        }
        Ok(())
    }

    fn add_config_map(&mut self, source: &ConfigMapProjection, found: Option<&ConfigMap>) -> Result<()> {
        let is_required = source.optional != Some(true);
        let Some(map) = found else {
            return if is_required { Err(format!("configmap {:?} not found", source.name)) } else { Ok(()) };
        };
        let mut data = BTreeMap::from_iter(map.data.iter().flatten().map(|(k, v)| (&**k, v.as_bytes())));
        data.extend(map.binary_data.iter().flatten().map(|(k, v)| (&**k, &v.0[..])));
        let missing = is_required.then_some("configmap references non-existent config key");
        self.add_keys(&data, source.items.as_deref().unwrap_or_default(), missing)
    }

    fn add_secret(&mut self, source: &SecretProjection, found: Option<&Secret>) -> Result<()> {
        let is_required = source.optional != Some(true);
        let Some(secret) = found else {
            return if is_required { Err(format!("secret {:?} not found", source.name)) } else { Ok(()) };
        };
        let data = BTreeMap::from_iter(secret.data.iter().flatten().map(|(k, v)| (&**k, &v.0[..])));
        let missing = is_required.then_some("references non-existent secret key");
        self.add_keys(&data, source.items.as_deref().unwrap_or_default(), missing)
    }

    fn add_downward_api(&mut self, pod: &Pod, source: &DownwardAPIProjection, values: &DownwardValues) -> Result<()> {
        for item in source.items.iter().flatten() {
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(field), _) => downward_api::field_value(pod, &field.field_path, values)?,
                (None, Some(resource)) => downward_api::resource_value(pod, "", resource, values)?,
                (None, None) => continue,
            };
            self.add(&item.path, text.as_bytes(), item.mode)?;
        }
        Ok(())
    }
}

/// Restricts a credential to the pod's only user or its `fsGroup`. Without either, it keeps the volume's mode.
fn restrict_to_pod(pod: &Pod, file: &mut File) {
    file.uid = sole_user(pod).and_then(|uid| u32::try_from(uid).ok());
    if file.uid.is_some() || fs_group::FsGroup::of(pod).is_some() {
        file.mode = 0o600;
    }
}

fn sole_user(pod: &Pod) -> Option<i64> {
    let all = pod.spec.as_ref()?.security_context.as_ref().and_then(|c| c.run_as_user);
    let own =
        |c: &k8s_openapi::api::core::v1::Container| c.security_context.as_ref().and_then(|s| s.run_as_user).or(all);
    let mut users = spec::init_and_regular_containers(pod).map(own);
    let first = users.next()??;
    users.all(|user| user == Some(first)).then_some(first)
}
