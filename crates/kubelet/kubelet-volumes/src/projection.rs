//! Computes the files of configMap, secret, downwardAPI and projected volumes, by treating all as projected volumes.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ConfigMapProjection, DownwardAPIProjection, KeyToPath, Pod, SecretProjection, ServiceAccountTokenProjection,
    Volume, VolumeProjection,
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

pub struct Payload {
    pub files: Files,
    pub refresh_at: Option<Timestamp>,
}

pub fn of(volume: &Volume) -> Option<Projection> {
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
    certificates: &certificates::Setup<'_>,
) -> Result<Payload> {
    let (pod, deadline) = (certificates.pod, certificates.start(&projection.sources));
    let mut payload = Payload { files: Files::new(), refresh_at: None };
    let (mode, total_size) = (projection.default_mode, &mut TotalSize(0));
    for (index, source) in projection.sources.iter().enumerate() {
        if let Some(source) = &source.config_map {
            payload.files.extend(config_map(objects, pod, source, mode, total_size).await?);
        } else if let Some(source) = &source.secret {
            payload.files.extend(secret(objects, pod, source, mode, total_size).await?);
        } else if let Some(source) = &source.downward_api {
            payload.files.extend(downward_api(pod, source, mode, downward, total_size)?);
        } else if let Some(source) = &source.service_account_token {
            let refresh_at = token(tokens, pod, certificates.volume, source, mode, &mut payload.files).await?;
            payload.refresh_at = [payload.refresh_at, Some(refresh_at)].into_iter().flatten().min();
        } else if let Some(source) = &source.cluster_trust_bundle {
            let anchors = Box::pin(certificates.trust_bundle(source, deadline)).await?;
            payload.files.insert(source.path.clone(), owned_by(pod, total_size.file(anchors.as_bytes(), mode)?));
        } else if let Some(source) = &source.pod_certificate {
            for (path, text) in Box::pin(certificates.pod_certificate(index, source, deadline)).await? {
                payload.files.insert(path.to_owned(), owned_by(pod, total_size.file(text.as_bytes(), mode)?));
            }
        } else if *source != VolumeProjection::default() {
            return Err("projected volume source type is not supported on this node".into());
        }
    }
    Ok(payload)
}

fn file(data: Vec<u8>, mode: i32) -> File {
    File { data, mode: u32::try_from(mode).unwrap_or(0o644) & 0o777, uid: None }
}

/// The bytes of a volume's files so far.
struct TotalSize(usize);

impl TotalSize {
    fn file(&mut self, data: &[u8], mode: i32) -> Result<File> {
        self.0 += data.len();
        if self.0 > MAX_BYTES {
            Err(format!("total size of the volume's files is larger than {} MiB", MAX_BYTES >> 20))
        } else {
            Ok(file(data.into(), mode))
        }
    }
}

/// Selects all keys, or the listed `items` under their paths. `missing` is the error message for an absent key, or
/// `None` if the source is optional.
fn select(
    data: &BTreeMap<&str, &[u8]>,
    items: Option<&[KeyToPath]>,
    mode: i32,
    missing: Option<&str>,
    total_size: &mut TotalSize,
) -> Result<Files> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return data.iter().map(|(key, data)| Ok(((*key).to_owned(), total_size.file(data, mode)?))).collect();
    };
    let mut files = Files::new();
    for item in items {
        match (data.get(&*item.key), missing) {
            (Some(data), _) => drop(files.insert(item.path.clone(), total_size.file(data, item.mode.unwrap_or(mode))?)),
            (None, Some(message)) => return Err(format!("{message}: {}", item.key)),
            (None, None) => {}
        }
    }
    Ok(files)
}

async fn config_map(
    objects: &ObjectCache,
    pod: &Pod,
    source: &ConfigMapProjection,
    mode: i32,
    total_size: &mut TotalSize,
) -> Result<Files> {
    let found = objects.config_map(spec::namespace(pod), &source.name).await.map_err(|e| e.to_string())?;
    let optional = source.optional == Some(true);
    let mut data = BTreeMap::new();
    match &found {
        Some(map) => {
            data.extend(map.data.iter().flatten().map(|(k, v)| (&**k, v.as_bytes())));
            data.extend(map.binary_data.iter().flatten().map(|(k, v)| (&**k, &v.0[..])));
        }
        None if optional => {}
        None => return Err(format!("configmap {:?} not found", source.name)),
    }
    let missing = (!optional).then_some("configmap references non-existent config key");
    select(&data, source.items.as_deref(), mode, missing, total_size)
}

async fn secret(
    objects: &ObjectCache,
    pod: &Pod,
    source: &SecretProjection,
    mode: i32,
    total_size: &mut TotalSize,
) -> Result<Files> {
    let found = objects.secret(spec::namespace(pod), &source.name).await.map_err(|e| e.to_string())?;
    let optional = source.optional == Some(true);
    let mut data = BTreeMap::new();
    match &found {
        Some(secret) => data.extend(secret.data.iter().flatten().map(|(k, v)| (&**k, &v.0[..]))),
        None if optional => {}
        None => return Err(format!("secret {:?} not found", source.name)),
    }
    select(
        &data,
        source.items.as_deref(),
        mode,
        (!optional).then_some("references non-existent secret key"),
        total_size,
    )
}

fn downward_api(
    pod: &Pod,
    source: &DownwardAPIProjection,
    mode: i32,
    downward: &DownwardValues,
    total_size: &mut TotalSize,
) -> Result<Files> {
    let mut files = Files::new();
    for item in source.items.iter().flatten() {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => downward_api::field(pod, &field.field_path, downward)?,
            (None, Some(resource)) => downward_api::resource(pod, "", resource, downward)?,
            (None, None) => continue,
        };
        files.insert(item.path.clone(), total_size.file(text.as_bytes(), item.mode.unwrap_or(mode))?);
    }
    Ok(files)
}

async fn token(
    tokens: &Tokens,
    pod: &Pod,
    volume: &str,
    source: &ServiceAccountTokenProjection,
    mode: i32,
    files: &mut Files,
) -> Result<Timestamp> {
    let token = tokens.get(pod, volume, source).await.map_err(|e| format!("failed to fetch token: {e}"))?;
    files.insert(source.path.clone(), owned_by(pod, file(token.text.into_bytes(), mode)));
    Ok(token.refresh_at)
}

/// Restricts a credential to the pod's only user or its `fsGroup`. Without either, it keeps the volume's mode.
fn owned_by(pod: &Pod, file: File) -> File {
    let uid = sole_user(pod).and_then(|uid| u32::try_from(uid).ok());
    let mode = if uid.is_some() || fs_group::Group::of(pod).is_some() { 0o600 } else { file.mode };
    File { mode, uid, ..file }
}

fn sole_user(pod: &Pod) -> Option<i64> {
    let all = pod.spec.as_ref()?.security_context.as_ref().and_then(|c| c.run_as_user);
    let own =
        |c: &k8s_openapi::api::core::v1::Container| c.security_context.as_ref().and_then(|s| s.run_as_user).or(all);
    let mut users = spec::init_and_regular_containers(pod).map(own);
    let first = users.next()??;
    users.all(|user| user == Some(first)).then_some(first)
}
