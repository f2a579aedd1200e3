//! Rejects privileged containers unless `--allow-privileged` is set.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use apiserver_model::object::items;
use serde_json::Value;

use super::pod_security::TEMPLATES;
use crate::operation::Operation;
use crate::plugin::Attributes;

const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    if matches!(a.subresource, "binding" | "status") || a.allow_privileged || a.operation == Operation::Delete {
        return Ok(());
    }
    let template = TEMPLATES.iter().find(|(group, plural, _)| a.kind.is(group, plural));
    let at = if a.kind.is("", "pods") { Some("") } else { template.map(|(_, _, at)| *at) };
    a.require_valid(object, &at.map(|at| privileged_containers(object, &format!("{at}/spec"))).unwrap_or_default())
}

fn privileged_containers(object: &Value, at: &str) -> ErrorList {
    let path = || Path::new(&at.trim_start_matches('/').replace('/', "."));
    let spec = object.pointer(at).unwrap_or_default();
    let mut errors = ErrorList::new();
    for list in CONTAINERS {
        for (at, container) in items(&spec[list]).enumerate() {
            if container["securityContext"]["privileged"] == true {
                let path = path().child(list).index(at).child("securityContext").child("privileged");
                errors.push(Error::forbidden(&path, "disallowed by cluster policy"));
            }
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn privileged_containers_are_named() {
        let containers = json!([{"name": "a"}, {"name": "b", "securityContext": {"privileged": true}}]);
        let check = |object: Value, spec: &str, expected: &str| {
            assert_eq!(privileged_containers(&object, spec).to_string(), expected);
        };
        let pod = json!({"spec": {"containers": containers}});
        let words = "Forbidden: disallowed by cluster policy";
        check(pod.clone(), "/spec", &format!("spec.containers[1].securityContext.privileged: {words}"));
        let path = "spec.template.spec.containers[1].securityContext.privileged";
        check(json!({"spec": {"template": pod}}), "/spec/template/spec", &format!("{path}: {words}"));
    }
}
