//! Admin access reaches devices that other claims are using, so only namespaces with the admin access label may request
//! it.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

const GROUP: &str = "resource.k8s.io";
const LABEL: &str = "resource.kubernetes.io/admin-access";

pub async fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let Some(path) = added_admin_access(a, object) else { return Ok(()) };
    // The label may just have been added or removed through another server.
    a.listers.caches().wait_until_fresh().await?;
    let namespace = a.listers.cached("namespaces").get(meta::namespace(object));
    if namespace.is_some_and(|namespace| namespace.value()["metadata"]["labels"][LABEL] == "true") {
        return Ok(());
    }
    let why = format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
    a.require_valid(object, &ErrorList::from_iter([Error::forbidden(&path.child("adminAccess"), &why)]))
}

/// Returns the field with which this write adds admin access. Specs and allocations are immutable, so existing admin
/// access is not checked again.
fn added_admin_access(a: &Attributes<'_>, object: &Value) -> Option<Path> {
    let is_claim = a.kind.is(GROUP, "resourceclaims");
    match a.operation {
        Operation::Create if is_claim => requested(&object["spec"]),
        Operation::Create if a.kind.is(GROUP, "resourceclaimtemplates") => requested(&object["spec"]["spec"]),
        Operation::Update if is_claim && a.old.and_then(admin_access_in_allocation).is_none() => {
            admin_access_in_allocation(object)
        }
        _ => None,
    }
}

fn requested(spec: &Value) -> Option<Path> {
    let requests = spec["devices"]["requests"].as_array()?;
    let at = requests.iter().position(|request| request["exactly"]["adminAccess"] == true)?;
    Some(Path::new("spec.devices.requests").index(at))
}

fn admin_access_in_allocation(claim: &Value) -> Option<Path> {
    let results = claim.pointer("/status/allocation/devices/results")?.as_array()?;
    let at = results.iter().position(|result| result["adminAccess"] == true)?;
    Some(Path::new("status.allocation.devices.results").index(at))
}
