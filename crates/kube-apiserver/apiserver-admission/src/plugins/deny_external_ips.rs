//! DenyServiceExternalIPs: with `externalIPs`, any user who can create a Service could intercept the traffic to any
//! address. Existing external IPs may stay.

use apiserver_model::object::items;
use std::collections::HashSet;

use api::{ApiError, meta};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

pub async fn validate(a: &Attributes<'_>, service: &Value) -> Result<(), ApiError> {
    let is_written = a.is(Operation::Create, "services") || a.is(Operation::Update, "services");
    let had: HashSet<&Value> = a.old.into_iter().flat_map(|old| items(&old["spec"]["externalIPs"])).collect();
    if is_written && items(&service["spec"]["externalIPs"]).any(|ip| !had.contains(ip)) {
        return Err(a.forbidden(meta::name(service), "Use of external IPs is denied by admission control"));
    }
    Ok(())
}
