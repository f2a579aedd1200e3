//! The part of NodeRestriction about tokens: a kubelet may request one only for a pod that it runs, and for an audience
//! that this pod uses (KEP-4412). The token subresource checks the pod's node.

use api::{ApiError, meta};
use apiserver_model::authz;
use apiserver_model::object::{items, text};
use apiserver_storage::listers::Listers;
use serde_json::Value;
use skim::{Fields, Skim};

use crate::plugin::Attributes;

/// The verb with which a role allows further audiences, which it names as resources.
const VERB: &str = "request-serviceaccounts-token-audience";

pub fn check(a: &Attributes<'_>, namespace: &str, account: &str, token: &Value) -> Result<(), ApiError> {
    if a.writer.user.node_name().is_none() {
        return Ok(());
    }
    let reference = &token["spec"]["boundObjectRef"];
    if reference["apiVersion"] != "v1" || reference["kind"] != "Pod" || text(&reference["name"]).is_empty() {
        return Err(a.forbidden(account, "node requested token not bound to a pod"));
    }
    if text(&reference["uid"]).is_empty() {
        return Err(a.forbidden(account, "node requested token with a pod binding without a uid"));
    }
    if items(&token["spec"]["audiences"]).count() > 1 {
        return Err(a.forbidden(account, "node may only request 0 or 1 audiences"));
    }
    let audience = text(&token["spec"]["audiences"][0]);
    let pod = a.listers.cached("pods").get(&format!("{namespace}/{}", text(&reference["name"])));
    let pod = pod.and_then(|pod| name_and_volumes(&pod.body)).unwrap_or_default();
    let asked = authz::Attributes::resource(VERB, "", audience, namespace, account).in_version("v1");
    let referenced = requests_audience(a.listers, &pod, audience);
    if referenced == Ok(true) || a.authorizer.decide(a.writer.user, &asked).allowed {
        return Ok(());
    }
    if let Err(missing) = referenced {
        return Err(a.forbidden(account, &format!("error validating audience {audience:?}: {missing}")));
    }
    let user = &a.writer.user.name;
    let why = format!(
        "audience {audience:?} not found in pod spec volume, {user} is not authorized to request tokens for this audience"
    );
    Err(a.forbidden(account, &why))
}

/// Decodes the fields of a cached pod that [`requests_audience`] reads.
fn name_and_volumes(pod: &[u8]) -> Option<Value> {
    const FIELDS: Fields = Fields::Only(&[
        ("metadata", Fields::Only(&[("name", Fields::All), ("namespace", Fields::All)])),
        ("spec", Fields::Only(&[("volumes", Fields::All)])),
    ]);
    let mut pruned = Vec::with_capacity(pod.len());
    skim::prune(&mut Skim::new(pod), FIELDS, &mut pruned).ok()?;
    serde_json::from_slice(&pruned).ok()
}

/// Returns whether a projected volume of the pod, or the CSI driver of one of its volumes, requests this audience.
/// If none does, an error names the first object that is missing.
fn requests_audience(listers: &dyn Listers, pod: &Value, audience: &str) -> Result<bool, String> {
    let volumes = || items(&pod["spec"]["volumes"]);
    let matches = |request: &Value| text(&request["audience"]) == audience;
    let sources = volumes().flat_map(|volume| items(&volume["projected"]["sources"]));
    let drivers = || volumes().map(|volume| driver(listers, pod, volume));
    if sources.filter_map(|source| source.get("serviceAccountToken")).any(matches)
        || drivers().flatten().any(|driver| items(&driver["spec"]["tokenRequests"]).any(matches))
    {
        return Ok(true);
    }
    drivers().find_map(Result::err).map_or(Ok(false), Err)
}

/// Returns the CSIDriver of a volume, or null if the volume uses none.
fn driver(listers: &dyn Listers, pod: &Value, volume: &Value) -> Result<Value, String> {
    let cached = |resource: &str, singular: &str, key: &str| {
        let name = key.rsplit('/').next().unwrap_or_default();
        listers
            .cached(resource)
            .get(key)
            .map(|entry| entry.value())
            .ok_or_else(|| format!("{singular} {name:?} not found"))
    };
    let claim = match volume.get("ephemeral") {
        Some(_) => format!("{}-{}", meta::name(pod), text(&volume["name"])),
        None => text(&volume["persistentVolumeClaim"]["claimName"]).to_owned(),
    };
    let mut bound = Value::Null;
    if !claim.is_empty() {
        let claim =
            cached("persistentvolumeclaims", "persistentvolumeclaim", &format!("{}/{claim}", meta::namespace(pod)))?;
        bound = cached("persistentvolumes", "persistentvolume", text(&claim["spec"]["volumeName"]))?;
    }
    let source = bound.get("spec").unwrap_or(volume);
    let migrated = csi_translation::Plugin::ALL.iter().find(|plugin| source[plugin.field()].is_object());
    match migrated.map_or(text(&source["csi"]["driver"]), |plugin| plugin.driver()) {
        "" => Ok(Value::Null),
        name => cached("csidrivers", "csidriver.storage.k8s.io", name),
    }
}
