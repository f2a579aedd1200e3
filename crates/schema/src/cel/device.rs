//! Expressions that select devices (KEP-4381): the type of `device`, and what one evaluation may cost.

use std::sync::LazyLock;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use serde_json::{Value, json};

use super::types::QUANTITY;
use super::{Misfit, Models, Scope, Wanted, source};
use crate::custom::structural;

const MAX_COST: u64 = 1_000_000;

static DEVICE: LazyLock<JSONSchemaProps> = LazyLock::new(|| {
    // By domain, then by name; a device has so many attributes and capacities together.
    let map = |of: Value| json!({"type": "object", "maxProperties": 32, "additionalProperties": of});
    let device = json!({"type": "object", "properties": {
        "driver": {"type": "string", "maxLength": 63},
        "allowMultipleAllocations": {"type": "boolean"},
        "attributes": map(map(json!({"x-kubernetes-int-or-string": true}))),
        "capacity": map(map(json!({"type": QUANTITY}))),
    }});
    serde_json::from_value(device).expect("it is a schema")
});

/// Whether a selector is affordable, if it is one.
pub fn admit(text: &str) -> Result<bool, Misfit> {
    let mut models = Models::default();
    models.name_by_schema("device", &DEVICE);
    models.admit(text, Scope { device: true, ..Scope::default() }, Wanted::Bool)?;
    Ok(source::parse(text).is_ok_and(|tree| structural::cost(&tree, "device", &DEVICE) <= MAX_COST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_typed_and_bounded() {
        for text in [
            "device.driver == 'a' && device.attributes['a'].b > 1 && 'c' in device.attributes['a']",
            "device.capacity['a'].b.compareTo(quantity('1Gi')) >= 0",
            "cel.bind(own, device.attributes['a'], own.v.isGreaterThan(semver('1.0.0')) && own.on)",
            "device.attributes['a'].on",
            "device.attributes.all(a, device.attributes[a].exists(b, b == 'c'))",
        ] {
            assert_eq!(admit(text), Ok(true), "{text}");
        }
        for text in ["device.driver", "device.driver == 1", "device.capacity['a'].b > 1", "device.name == 'a'"] {
            assert!(admit(text).is_err(), "{text}");
        }
        assert_eq!(admit(&("device.attributes.all(a, ".repeat(5) + "true)))))")), Ok(false));
    }
}
