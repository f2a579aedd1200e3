//! The IP families of a service. Addresses are of IPv4 only, but a headless service without a selector is given none,
//! and its endpoints may be of any family.

use std::net::Ipv6Addr;

use api::field::{Error, Path};
use serde_json::{Value, json};

pub fn settle(spec: &mut Value) {
    let free = is_free(spec);
    if spec["ipFamilyPolicy"].is_null() {
        spec["ipFamilyPolicy"] = if free { "RequireDualStack" } else { "SingleStack" }.into();
    }
    let mut families = spec["ipFamilies"].as_array().cloned().unwrap_or_default();
    if families.is_empty() {
        families.push(json!("IPv4"));
    }
    if spec["ipFamilyPolicy"] == "SingleStack" && spec["clusterIP"] == "None" {
        families.truncate(1);
    } else if free && families.len() == 1 {
        families.push(json!(if families[0] == "IPv4" { "IPv6" } else { "IPv4" }));
    }
    spec["ipFamilies"] = families.into();
}

/// What the service asks for and cannot have, unless it has been stored so.
pub fn unserved(spec: &Value, old: Option<&Value>) -> Option<Error> {
    lacking(spec).filter(|error| old.and_then(lacking).as_ref() != Some(error))
}

/// The second family goes only together with the policy that asked for it.
pub fn released(spec: &Value, old: &Value) -> Option<Error> {
    let count = |spec: &Value| spec["ipFamilies"].as_array().map_or(0, Vec::len);
    let (policy, why) = (&spec["ipFamilyPolicy"], "must be 'SingleStack' to release the secondary IP family");
    let refused = count(old) == 2 && count(spec) == 1 && policy != "SingleStack" && *policy == old["ipFamilyPolicy"];
    refused.then(|| Error::invalid(&Path::new("spec.ipFamilyPolicy"), policy.clone(), why))
}

fn is_free(spec: &Value) -> bool {
    spec["clusterIP"] == "None" && spec["selector"].as_object().is_none_or(|selector| selector.is_empty())
}

fn lacking(spec: &Value) -> Option<Error> {
    if is_free(spec) || spec["type"] == "ExternalName" {
        return None;
    }
    if spec["ipFamilyPolicy"] == "RequireDualStack" {
        let why = "this cluster is not configured for dual-stack services";
        return Some(Error::invalid(&Path::new("spec.ipFamilyPolicy"), "RequireDualStack", why));
    }
    let list = |field: &str| spec[field].as_array().into_iter().flatten().filter_map(Value::as_str);
    if let Some(at) = list("clusterIPs").position(|ip| ip.parse::<Ipv6Addr>().is_ok()) {
        let why = "IPv6 is not configured on this cluster";
        return Some(Error::invalid(&Path::new("spec.clusterIPs").index(at), spec["clusterIPs"].clone(), why));
    }
    let at = list("ipFamilies").position(|family| family == "IPv6")?;
    Some(Error::invalid(&Path::new("spec.ipFamilies").index(at), "IPv6", "not configured on this cluster"))
}
