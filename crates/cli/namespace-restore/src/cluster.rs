//! Reads the state of the running cluster that the plan depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::meta;
use host_setup::resource::{Resource, version_path};
use host_setup::rest::{Api, each};
use host_volumes::deleted;
use serde_json::Value;

use crate::manifest;
use crate::object::{Id, NAMESPACE, PVC, owners, text, type_of};
use crate::plan::Cluster;
use crate::progress::Log;
use crate::request::Options;
use crate::saved::Saved;
use crate::volumes::{State, Volume};

/// A node checks its released volumes at least every 30 s.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn read(api: &Api, saved: &[Saved], volumes: Vec<Volume>, options: &Options) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster { volumes, now: api.server_time()?, ..Cluster::default() };
    let type_meta = |object: &Value| (text(&object["apiVersion"]).to_owned(), text(&object["kind"]).to_owned());
    let mut kinds = BTreeSet::from_iter(saved.iter().map(|saved| type_meta(&saved.object)));
    kinds.insert(("v1".to_owned(), PVC.1.to_owned()));
    let owner_kinds = BTreeSet::from_iter(saved.iter().flat_map(|saved| owners(&saved.object)).map(type_meta));
    for key @ (api_version, kind) in kinds.union(&owner_kinds) {
        let Some(resource) = discover(api, api_version, kind)? else { continue };
        if resource.is_namespaced && kinds.contains(key) {
            for object in api.list_paged(&resource.collection(options.target())) {
                let mut object = object?;
                (object["apiVersion"], object["kind"]) = (resource.api_version.as_str().into(), kind.as_str().into());
                cluster.existing.insert(Id::of(&object), object);
            }
        }
        cluster.resources.insert(key.clone(), resource);
    }
    let namespace = api.find(&format!("/api/v1/namespaces/{}", options.target()))?;
    cluster.existing.extend(namespace.map(|object| (Id::new(NAMESPACE, options.target()), object)));
    if saved.iter().any(|saved| type_of(&saved.object) == ("", "Service")) {
        for service in api.list_paged("/api/v1/services") {
            cluster.allocated.extend(manifest::allocations(&service?));
        }
    }
    Ok(cluster)
}

/// Finds the resource of a kind. Another version will do if the kind's CRD converts without changing any fields.
fn discover(api: &Api, api_version: &str, kind: &str) -> anyhow::Result<Option<Resource>> {
    let served_in = |api_version: &str| {
        let list = api.find(&version_path(api_version))?.unwrap_or_default();
        anyhow::Ok(Resource::find(&list, api_version, kind))
    };
    let exact = served_in(api_version)?;
    let (None, Some((group, _))) = (&exact, api_version.split_once('/')) else { return Ok(exact) };
    for version in each(&api.find(&format!("/apis/{group}"))?.unwrap_or_default()["versions"]) {
        if let Some(resource) = served_in(text(&version["groupVersion"]))? {
            let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}.{group}", resource.plural);
            return Ok(api
                .find(&path)?
                .filter(|crd| crd["spec"]["conversion"]["strategy"] == "None")
                .map(|_| resource));
        }
    }
    Ok(None)
}

/// Returns the deleted volumes that nodes keep, and the PVs of the two namespaces or of the saved PVCs.
pub fn volumes(api: &Api, saved: &[Saved], options: &Options, log: &mut Log<'_>) -> anyhow::Result<Vec<Volume>> {
    let claims = saved.iter().map(|saved| &saved.object).filter(|object| type_of(object) == PVC);
    let named = claims.map(|claim| text(&claim["spec"]["volumeName"])).chain(options.volume.as_deref());
    let (named, mut all) = (BTreeSet::from_iter(named), BTreeMap::new());
    let is_relevant = |pv: &Value| {
        let namespace = text(&pv["spec"]["claimRef"]["namespace"]);
        namespace == options.namespace || namespace == options.target() || named.contains(meta::name(pv))
    };
    log.wait("nodes to process the deleted volumes", RELEASE_TIMEOUT, || {
        let pvs = api.list_paged("/api/v1/persistentvolumes").filter(|pv| pv.as_ref().map_or(true, is_relevant));
        let pvs = pvs.collect::<anyhow::Result<Vec<_>>>()?;
        let claims = api.list_paged(&format!("/api/v1/namespaces/{}/persistentvolumeclaims", options.namespace));
        let uids = claims.map(|claim| Ok(meta::uid(&claim?).to_owned())).collect::<anyhow::Result<_>>()?;
        all = pvs.iter().map(|pv| (meta::name(pv).to_owned(), Volume::of(pv, &options.namespace, &uids))).collect();
        Ok(!all.values().any(|volume| matches!(volume.state, State::Deleting { is_built_in: true })))
    })?;
    let listing = deleted::list(api)?;
    for (node, error) in listing.unreachable {
        log.line(&format!("warning: node {node} did not answer, and may keep further volumes: {error}"));
    }
    for volume in listing.volumes.into_iter().map(Volume::kept) {
        // A volume that was brought back is listed until a pod mounts it.
        if all.get(&volume.name).is_none_or(|pv| matches!(pv.state, State::Deleting { .. })) {
            all.insert(volume.name.clone(), volume);
        }
    }
    Ok(all.into_values().collect())
}
