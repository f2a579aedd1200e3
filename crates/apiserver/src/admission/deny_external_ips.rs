//! DenyServiceExternalIPs: who may make a Service could draw the traffic of any address to it. Those that are there may stay.

use api::{ApiError, meta};
use serde_json::Value;

use super::{Attributes, Operation, items};

pub fn check(a: &Attributes<'_>, service: &Value) -> Result<(), ApiError> {
    let is_written = a.is(Operation::Create, "services") || a.is(Operation::Update, "services");
    let is_new = |ip: &Value| a.old.is_none_or(|old| items(&old["spec"]["externalIPs"]).all(|had| had != ip));
    if is_written && items(&service["spec"]["externalIPs"]).any(is_new) {
        return Err(a.refuse(meta::name(service), "Use of external IPs is denied by admission control"));
    }
    Ok(())
}
