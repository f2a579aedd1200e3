//! Device selectors (KEP-4381): the type and value of `device`, and the cost limit.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use api::k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use kube_cel::cel::Value as Cel;
use kube_cel::cel::objects::{Key, Map};
use serde_json::{Value, json};

use super::estimate;
use super::types::QUANTITY;
use super::{
    Budget, CheckError, CompileError, EvaluationError, Expression, ResultType, Scope, TypeEnvironment, Variables,
    calls, quantity, source,
};

const MAX_COST: u64 = 1_000_000;

static DEVICE: LazyLock<JSONSchemaProps> = LazyLock::new(|| {
    // Keyed by domain, then by name. A device has at most 32 attributes and capacities in total.
    let map = |of: Value| json!({"type": "object", "maxProperties": 32, "additionalProperties": of});
    let device = json!({"type": "object", "properties": {
        // The estimate counts four bytes per character, and a driver name has at most 63 bytes.
        "driver": {"type": "string", "maxLength": 15},
        "allowMultipleAllocations": {"type": "boolean"},
        "attributes": map(map(json!({"x-kubernetes-int-or-string": true}))),
        "capacity": map(map(json!({"type": QUANTITY}))),
    }});
    serde_json::from_value(device).expect("it is a schema")
});

/// Type-checks a selector, and returns whether its estimated cost is within the limit.
pub fn is_within_cost_limit(text: &str) -> Result<bool, CheckError> {
    let mut models = TypeEnvironment::default();
    models.declare_with_schema("device", &DEVICE);
    models.validate_expression(text, Scope { device: true, ..Scope::default() }, ResultType::Bool)?;
    Ok(source::parse(text).is_ok_and(|tree| estimate::cost(&tree, "device", &DEVICE) <= MAX_COST))
}

/// A device as selectors see it.
#[derive(Clone, Debug)]
pub struct DeviceBindings {
    device: Cel,
    by_domain: Vec<Map>,
}

impl DeviceBindings {
    pub fn new(driver: &str, device: &Device) -> Self {
        let attributes = device.attributes.iter().flatten().map(|(name, value)| (name, attribute(value)));
        let capacity = device.capacity.iter().flatten();
        let capacity = capacity.map(|(name, of)| (name, quantity::value(of.value.0.parse().unwrap_or_default())));
        let (attributes, capacity) = (by_domain(driver, attributes), by_domain(driver, capacity));
        let fields = [
            ("driver", driver.into()),
            ("allowMultipleAllocations", device.allow_multiple_allocations.unwrap_or(false).into()),
            ("attributes", Cel::Map(attributes.clone())),
            ("capacity", Cel::Map(capacity.clone())),
        ];
        Self { device: Cel::Map(map(fields)), by_domain: vec![attributes, capacity] }
    }

    /// Evaluates a selector, and adds the work to `spent`. An unknown domain is an empty map, but an unknown name in it
    /// is an error.
    pub fn is_selected_by(&self, selector: &Expression, spent: &mut usize) -> Result<bool, EvaluationError> {
        let mut variables = Variables { lenient: self.by_domain.clone(), ..Variables::default() };
        variables.bind_value("device", self.device.clone());
        let holds = selector.evaluate_bool(&variables);
        *spent += variables.spent.get();
        holds
    }
}

pub fn compile(text: &str) -> Result<Expression, CompileError> {
    Expression::compile(text, Scope { device: true, ..Scope::default() })
}

fn attribute(of: &DeviceAttribute) -> Cel {
    let version = |text: &str| calls::call("semver", false, &[text.into()], &mut Budget::remaining_after(0, 0)).ok();
    let plain = || of.bool.map(Cel::Bool).or(of.int.map(Cel::Int)).or(of.string.as_deref().map(Cel::from));
    of.version.as_deref().and_then(version).or_else(plain).unwrap_or(Cel::Null)
}

/// Groups values by domain. A name without a domain belongs to the driver's.
fn by_domain<'a>(driver: &'a str, values: impl Iterator<Item = (&'a String, Cel)>) -> Map {
    let mut domains: BTreeMap<&str, Vec<(&str, Cel)>> = BTreeMap::new();
    for (name, value) in values {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((name, value));
    }
    map(domains.into_iter().map(|(domain, members)| (domain, Cel::Map(map(members)))))
}

fn map<'a>(members: impl IntoIterator<Item = (&'a str, Cel)>) -> Map {
    let members = members.into_iter().map(|(name, value)| (Key::String(Arc::new(name.to_owned())), value));
    Map { map: Arc::new(members.collect()) }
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
            assert_eq!(is_within_cost_limit(text), Ok(true), "{text}");
        }
        for text in ["device.driver", "device.driver == 1", "device.capacity['a'].b > 1", "device.name == 'a'"] {
            assert!(is_within_cost_limit(text).is_err(), "{text}");
        }
        assert_eq!(is_within_cost_limit(&("device.attributes.all(a, ".repeat(5) + "true)))))")), Ok(false));
    }

    #[test]
    fn what_a_selector_sees() {
        let attributes = json!({"model": {"string": "x"}, "b.io/v": {"version": "1.2.0"}, "numa": {"int": 1}});
        let device = json!({"name": "d", "attributes": attributes, "capacity": {"memory": {"value": "8Gi"}}});
        let subject = DeviceBindings::new("a.io", &serde_json::from_value(device).expect("a device"));
        let check = |text: &str, expected: Result<bool, &str>| {
            let answer = subject.is_selected_by(&compile(text).expect("a selector"), &mut 0);
            assert_eq!(answer.as_ref().copied().map_err(EvaluationError::cause), expected, "{text}");
        };
        check("device.driver == 'a.io' && device.attributes['a.io'].model == 'x'", Ok(true));
        check("device.attributes['b.io'].v.isGreaterThan(semver('1.1.9'))", Ok(true));
        check("device.capacity['a.io'].memory.compareTo(quantity('16Gi')) >= 0", Ok(false));
        check("has(device.attributes['c.io'].model) || 'c.io' in device.attributes", Ok(false));
        check("device.attributes['c.io'].model == 'x'", Err("no such key: model"));
    }
}
