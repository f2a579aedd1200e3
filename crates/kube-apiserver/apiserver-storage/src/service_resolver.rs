//! Resolves Services to their endpoints. The API server does not use the cluster DNS, and may be unable to reach
//! ClusterIPs.

use api::ApiError;
use api::status::GroupResource;
use apiserver_model::webhook::ServiceAddress;
use rand::seq::SliceRandom as _;
use serde_json::Value;

use crate::listers::Listers;

const SERVICES: GroupResource<'static> = GroupResource { group: "", resource: "services" };

/// Returns the ready endpoints of a Service port. `port` is a name or a number, or empty for the first port.
pub fn ready(api: &dyn Listers, namespace: &str, name: &str, port: &str) -> Result<Vec<ServiceAddress>, ApiError> {
    let unavailable = || ApiError::service_unavailable(format!("no endpoints available for service {name:?}"));
    let found = api.cached("services/specs").get(&format!("{namespace}/{name}"));
    let service = found.ok_or_else(|| ApiError::not_found(SERVICES, name))?.value();
    let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
    // Unlike upstream, a request without a port uses the Service's first one.
    let wanted = ports.find(|p| {
        port.is_empty() || p["name"] == port || p["port"].as_u64().is_some_and(|number| number.to_string() == port)
    });
    let no_port = || ApiError::service_unavailable(format!("no service port {port} found for service {name:?}"));
    let port_name = wanted.ok_or_else(no_port)?["name"].as_str().unwrap_or_default();
    let found: Vec<ServiceAddress> =
        slices(api, namespace, name).iter().flat_map(|s| endpoints(s, port_name)).collect();
    if found.is_empty() { Err(unavailable()) } else { Ok(found) }
}

/// Returns the EndpointSlices of a Service.
pub fn slices(api: &dyn Listers, namespace: &str, name: &str) -> Vec<Value> {
    let all = api.cached("endpointslices").in_namespace(namespace);
    let of_service = all.iter().filter(|slice| slice.label("kubernetes.io/service-name") == Some(name));
    of_service.map(|slice| slice.value()).collect()
}

/// Returns a random ready endpoint of a Service port.
pub fn resolve(api: &dyn Listers, namespace: &str, name: &str, port: u16) -> Result<ServiceAddress, ApiError> {
    Ok(resolve_all(api, namespace, name, port)?.pop().expect("a service without endpoints is an error"))
}

/// Returns all ready endpoints of a Service port, in random order.
pub fn resolve_all(api: &dyn Listers, namespace: &str, name: &str, port: u16) -> Result<Vec<ServiceAddress>, ApiError> {
    if let Some(elsewhere) = external_name(api, namespace, name) {
        return Ok(vec![(elsewhere, port.into())]);
    }
    let mut ready = ready(api, namespace, name, &port.to_string())?;
    ready.shuffle(&mut rand::rng());
    Ok(ready)
}

/// Returns a random endpoint whose host `accepts` accepts.
pub fn random_endpoint(mut ready: Vec<ServiceAddress>, accepts: impl Fn(&str) -> bool) -> Option<ServiceAddress> {
    ready.shuffle(&mut rand::rng());
    ready.into_iter().find(|(host, _)| accepts(host))
}

fn external_name(api: &dyn Listers, namespace: &str, name: &str) -> Option<String> {
    let service = api.cached("services/specs").get(&format!("{namespace}/{name}"))?.value();
    service["spec"]["externalName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
}

fn endpoints(slice: &Value, port_name: &str) -> Vec<ServiceAddress> {
    let mut ports = slice["ports"].as_array().into_iter().flatten();
    let Some(port) = ports.find(|p| p["name"].as_str().unwrap_or_default() == port_name) else { return Vec::new() };
    let port = port["port"].as_u64().unwrap_or(0);
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    let ready = endpoints.filter(|e| e["conditions"]["ready"] != Value::Bool(false));
    ready.filter_map(|e| Some((e["addresses"][0].as_str()?.to_owned(), port))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_that_are_ready() {
        let slice = json!({"ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}], "endpoints": [
            {"addresses": ["10.0.0.1"], "conditions": {"ready": false}}, {"addresses": ["10.0.0.2"]}]});
        assert_eq!(endpoints(&slice, "b"), [("10.0.0.2".to_owned(), 2)]);
        assert!(endpoints(&slice, "").is_empty());
    }

    #[test]
    fn every_accepted_endpoint_is_chosen() {
        let ready = [("a", 1), ("b", 2), ("c", 3)].map(|(host, port)| (host.to_owned(), port));
        let asked: Vec<u64> =
            (0..99).filter_map(|_| Some(random_endpoint(ready.to_vec(), |host| host != "c")?.1)).collect();
        assert_eq!([1, 2, 3].map(|port| asked.contains(&port)), [true, true, false]);
    }
}
