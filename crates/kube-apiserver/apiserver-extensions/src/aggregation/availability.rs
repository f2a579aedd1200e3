//! Checks whether the Service of an APIService can be reached, and sets its Available condition.

use api::meta;
use apiserver_model::object::items;
use jiff::Timestamp;
use serde_json::{Value, json};

const AVAILABLE: &str = "Available";

/// The service that an APIService names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reference {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

/// The status, reason and message of the Available condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    pub available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Availability {
    pub fn passed() -> Self {
        Self { available: true, reason: "Passed", message: "all checks passed".to_owned() }
    }

    pub fn failed(reason: &'static str, message: String) -> Self {
        Self { available: false, reason, message }
    }
}

/// Returns why the Service cannot be reached, if that is evident from the cached objects. Ports and endpoints are
/// checked only for a ClusterIP Service.
pub fn service_failure(reference: &Reference, service: Option<&Value>, slices: &[Value]) -> Option<Availability> {
    let named = format!("service/{} in {:?}", reference.name, reference.namespace);
    let Some(service) = service else {
        return Some(Availability::failed("ServiceNotFound", format!("{named} is not present")));
    };
    if service["spec"]["type"] != "ClusterIP" {
        return None;
    }
    let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
    let Some(port) = ports.find(|port| port["port"] == reference.port) else {
        return Some(Availability::failed(
            "ServicePortError",
            format!("{named} is not listening on port {}", reference.port),
        ));
    };
    if slices.is_empty() {
        return Some(Availability::failed("EndpointsNotFound", format!("cannot find endpointslices for {named}")));
    }
    let port = port["name"].as_str().unwrap_or_default();
    let missing = || format!("endpointslices for {named} have no addresses with port name {port:?}");
    (!slices.iter().any(|slice| is_ready(slice, port))).then(|| Availability::failed("MissingEndpoints", missing()))
}

fn is_ready(slice: &Value, port: &str) -> bool {
    let list = |field: &str| slice[field].as_array().into_iter().flatten();
    list("endpoints").any(|endpoint| endpoint["conditions"]["ready"] != Value::Bool(false))
        && list("ports").any(|given| given["name"].as_str().unwrap_or_default() == port && given["port"].is_u64())
}

fn condition(object: &Value) -> Option<&Value> {
    object["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == AVAILABLE)
}

pub fn is_available(object: &Value) -> bool {
    condition(object).is_some_and(|condition| condition["status"] == "True")
}

/// Returns whether the APIService already has this condition.
pub fn has_condition(object: &Value, availability: &Availability) -> bool {
    condition(object).is_some_and(|reported| {
        is_available(object) == availability.available
            && reported["reason"] == availability.reason
            && reported["message"] == availability.message
    })
}

/// Returns the APIService with the condition. The transition time changes only with the status.
pub fn with_condition(object: &Value, availability: &Availability, now: Timestamp) -> Value {
    let status = if availability.available { "True" } else { "False" };
    let before = condition(object).filter(|before| before["status"] == status);
    let since = before.map_or_else(|| meta::format_time(now).into(), |before| before["lastTransitionTime"].clone());
    let reported = json!({
        "type": AVAILABLE, "status": status, "reason": availability.reason, "message": availability.message,
        "lastTransitionTime": since,
    });
    let mut new = object.clone();
    let others = items(&object["status"]["conditions"]).filter(|condition| condition["type"] != AVAILABLE);
    new["status"]["conditions"] = others.cloned().chain([reported]).collect();
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_failures_are_reported() {
        let reference = Reference { namespace: "n".to_owned(), name: "s".to_owned(), port: 443 };
        let service = |port: u16| json!({"spec": {"type": "ClusterIP", "ports": [{"name": "https", "port": port}]}});
        let slice = |port: &str, ready: bool| json!({"ports": [{"name": port, "port": 1}], "endpoints": [{"conditions": {"ready": ready}}]});
        let check = |service: Option<&Value>, slices: &[Value], expected: Option<[&'static str; 2]>| {
            let expected = expected.map(|[reason, message]| Availability::failed(reason, message.to_owned()));
            assert_eq!(service_failure(&reference, service, slices), expected);
        };
        check(None, &[], Some(["ServiceNotFound", r#"service/s in "n" is not present"#]));
        let other = Some(["ServicePortError", r#"service/s in "n" is not listening on port 443"#]);
        check(Some(&service(80)), &[], other);
        let none = Some(["EndpointsNotFound", r#"cannot find endpointslices for service/s in "n""#]);
        check(Some(&service(443)), &[], none);
        let missing = r#"endpointslices for service/s in "n" have no addresses with port name "https""#;
        check(Some(&service(443)), &[slice("https", false), slice("x", true)], Some(["MissingEndpoints", missing]));
        check(Some(&service(443)), &[slice("https", true)], None);
        check(Some(&json!({"spec": {"type": "ExternalName"}})), &[], None);
    }

    #[test]
    fn the_time_is_that_of_the_last_change() {
        let [first, second, third] = [1, 2, 3].map(|minute| Timestamp::from_second(minute * 60).expect("a time"));
        let failed = |message: &str| Availability::failed("MissingEndpoints", message.to_owned());
        let reported = with_condition(&json!({}), &failed("a"), first);
        let again = with_condition(&reported, &failed("b"), second);
        let time = |object: &Value| object["status"]["conditions"][0]["lastTransitionTime"].clone();
        assert_eq!(time(&again), time(&reported));
        assert!(has_condition(&again, &failed("b")) && !has_condition(&again, &failed("a")) && !is_available(&again));
        let passed = with_condition(&again, &Availability::passed(), third);
        assert!(is_available(&passed) && time(&passed) == "1970-01-01T00:03:00Z", "{passed}");
    }
}
