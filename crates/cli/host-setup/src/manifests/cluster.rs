//! Applies and prunes objects, and keeps the records in Secrets, because a digest could reveal a short password.

use std::collections::BTreeMap;

use anyhow::Context as _;
use api::meta;
use serde_json::{Value, json};

use super::directory::{digest, namespace};
use super::record::Record;
use crate::resource::{Resource, version_path};
use crate::rest::{Api, SECRETS};

const RECORD_TYPE: &str = "coxswain.io/applied-file";
const FIELD_MANAGER: &str = "coxswain-apply";
/// With the value `true`, it allows pruning an object whose deletion can destroy data.
pub const PRUNE_ANNOTATION: &str = "coxswain.io/prune";
/// Marks an object that did not exist before it was applied from a file.
const CREATED_ANNOTATION: &str = "coxswain.io/created-from-file";
const CONCURRENT_APPLIES: usize = 8;
const KINDS_WITH_DATA: [&str; 4] =
    ["Namespace", "CustomResourceDefinition", "PersistentVolumeClaim", "PersistentVolume"];

/// A record, and the version of it that the cluster has.
#[derive(Default)]
pub struct StoredRecord {
    pub record: Record,
    stored: Record,
    secret: Option<Value>,
}

impl StoredRecord {
    pub fn new(file: &str) -> Self {
        Self { record: Record { file: file.to_owned(), ..Record::default() }, ..Self::default() }
    }

    /// Returns the records by file name.
    pub fn list(api: &Api) -> anyhow::Result<BTreeMap<String, Self>> {
        let parse = |secret: Value| {
            let bytes = gosyntax::base64(secret["data"]["record"].as_str().unwrap_or_default())?;
            let record: Record = serde_json::from_slice(&bytes)
                .with_context(|| format!("Secret kube-system/{} is damaged: delete it", meta::name(&secret)))?;
            Ok((record.file.clone(), Self { stored: record.clone(), record, secret: Some(secret) }))
        };
        api.list(&format!("{SECRETS}?fieldSelector=type%3D{RECORD_TYPE}"))?.into_iter().map(parse).collect()
    }

    /// Fails if another host has changed the record meanwhile.
    pub fn save(&mut self, api: &Api) -> anyhow::Result<()> {
        if self.record == self.stored {
            return Ok(());
        }
        let name = format!("coxswain-apply-{}", digest(&self.record.file));
        let (path, version) = (format!("{SECRETS}/{name}"), self.secret.as_ref().map(meta::resource_version));
        let metadata = json!({"name": name, "resourceVersion": version});
        let new = json!({"metadata": metadata, "type": RECORD_TYPE, "stringData": {"record": json!(self.record).to_string()}});
        self.secret = match (&self.secret, self.record.is_obsolete()) {
            (None, true) => None,
            (Some(old), true) => api.delete_unchanged(&path, old).map(|()| None)?,
            (None, false) => Some(api.post(SECRETS, &new)?),
            (Some(_), false) => Some(api.put(&path, &new)?),
        };
        self.stored = self.record.clone();
        Ok(())
    }
}

/// Applies the objects of one pass, and caches discovery for that pass.
pub struct Applier<'a> {
    api: &'a Api,
    discovery: BTreeMap<String, Value>,
}

impl<'a> Applier<'a> {
    pub fn new(api: &'a Api) -> Self {
        Self { api, discovery: BTreeMap::new() }
    }

    /// Returns the object's URL path.
    pub fn path(&mut self, object: &Value) -> anyhow::Result<String> {
        let [version, kind] = ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
        if !self.discovery.contains_key(version) {
            self.discovery.insert(version.to_owned(), self.api.find(&version_path(version))?.unwrap_or_default());
        }
        let resource = Resource::find(&self.discovery[version], version, kind)
            .with_context(|| format!("the cluster does not serve this kind in {version}: it may need a CRD"))?;
        Ok(resource.path(namespace(object), meta::name(object)))
    }

    /// Applies objects at their paths concurrently. Returns the UID and path of each, in the same order.
    pub fn apply_all(&self, targets: Vec<anyhow::Result<(String, &Value)>>) -> Vec<anyhow::Result<(String, String)>> {
        let (size, mut targets) = (targets.len().div_ceil(CONCURRENT_APPLIES), targets.into_iter());
        let apply = |(path, object): (String, &Value)| Ok((self.apply(&path, object)?, path));
        std::thread::scope(|scope| {
            let parts = std::iter::repeat_with(|| Vec::from_iter(targets.by_ref().take(size)));
            let threads = Vec::from_iter(parts.take_while(|part| !part.is_empty()).map(|part| {
                scope.spawn(move || Vec::from_iter(part.into_iter().map(|target| target.and_then(apply))))
            }));
            threads.into_iter().flat_map(|thread| thread.join().expect("applying does not panic")).collect()
        })
    }

    /// Returns the object's UID.
    fn apply(&self, path: &str, object: &Value) -> anyhow::Result<String> {
        let mut object = object.clone();
        if self.api.find(path)?.is_none_or(|live| is_set(&live, CREATED_ANNOTATION))
            && let annotations @ (Value::Null | Value::Object(_)) = &mut object["metadata"]["annotations"]
        {
            annotations[CREATED_ANNOTATION] = "true".into();
        }
        Ok(meta::uid(&self.api.apply_at(path, FIELD_MANAGER, &object)?).to_owned())
    }
}

fn is_set(object: &Value, annotation: &str) -> bool {
    meta::annotation(object, annotation) == Some("true")
}

/// Deletes an object that no file has any more. Returns false if it is kept, because that could destroy data.
pub fn prune(api: &Api, uid: &str, path: &str, log: &dyn Fn(&str)) -> anyhow::Result<bool> {
    let Some(object) = api.find(path)?.filter(|object| meta::uid(object) == uid) else { return Ok(true) };
    // A file may have had only some fields of an object that existed before it.
    let is_safe = || anyhow::Ok(is_set(&object, CREATED_ANNOTATION) && !may_hold_data(api, &object, path)?);
    if !is_set(&object, PRUNE_ANNOTATION) && !is_safe()? {
        return Ok(false);
    }
    // Without this policy, a Job would leave its pods behind.
    api.delete_with(path, &json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"}))?;
    log(&format!("deleted {path}, which no file has any more"));
    Ok(true)
}

fn may_hold_data(api: &Api, object: &Value, path: &str) -> anyhow::Result<bool> {
    let group = object["apiVersion"].as_str().and_then(|it| it.split_once('/')).map_or("", |(group, _)| group);
    if KINDS_WITH_DATA.iter().any(|kind| object["kind"] == *kind) {
        return Ok(true);
    }
    if !group.ends_with(".k8s.io") {
        return Ok(group.contains('.'));
    }
    // Some CRDs, such as VolumeSnapshot, have groups that look built in.
    let plural = path.rsplit('/').nth(1).unwrap_or_default();
    Ok(api.find(&format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{plural}.{group}"))?.is_some())
}
