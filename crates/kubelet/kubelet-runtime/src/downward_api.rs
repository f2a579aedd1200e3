//! The downward API: fields and resources of the pod as text.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, ResourceFieldSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use podsync::{quantity, resources};

/// The downward API values that are not in the pod's spec.
#[derive(Debug, Clone, Default)]
pub struct DownwardValues {
    pub node_name: String,
    pub host_ips: Vec<String>,
    pub pod_ips: Vec<String>,
    pub allocatable: BTreeMap<String, Quantity>,
}

/// Returns the key in a path such as `metadata.labels['x']`.
fn subscript_key<'a>(path: &'a str, field: &str) -> Option<&'a str> {
    path.strip_prefix(field)?.strip_prefix("['")?.strip_suffix("']")
}

/// Formats a map with one `key="value"` line per entry. Values are quoted as Go does.
fn format_map(map: Option<&BTreeMap<String, String>>) -> String {
    let quoted =
        |(key, value): (&String, &String)| format!("{key}=\"{}\"", value.chars().map(escaped).collect::<String>());
    map.into_iter().flatten().map(quoted).collect::<Vec<_>>().join("\n")
}

fn escaped(c: char) -> String {
    match c {
        '"' | '\\' => format!("\\{c}"),
        '\x07'..='\r' => format!("\\{}", char::from(b"abtnvfr"[c as usize - 7])),
        _ if c.is_ascii_control() => format!("\\x{:02x}", c as u32),
        _ if c.is_control() || (c.is_whitespace() && c != ' ') => format!("\\u{:04x}", c as u32),
        _ => c.into(),
    }
}

pub fn field_value(pod: &Pod, path: &str, downward: &DownwardValues) -> Result<String, String> {
    let meta = &pod.metadata;
    let lookup =
        |map: Option<&BTreeMap<String, String>>, key: &str| map.and_then(|m| m.get(key)).cloned().unwrap_or_default();
    if let Some(key) = subscript_key(path, "metadata.labels") {
        return Ok(lookup(meta.labels.as_ref(), key));
    }
    if let Some(key) = subscript_key(path, "metadata.annotations") {
        return Ok(lookup(meta.annotations.as_ref(), key));
    }
    let account = pod.spec.as_ref().and_then(|s| s.service_account_name.clone());
    Ok(match path {
        "metadata.name" => meta.name.clone().unwrap_or_default(),
        "metadata.namespace" => meta.namespace.clone().unwrap_or_default(),
        "metadata.uid" => meta.uid.clone().unwrap_or_default(),
        "metadata.labels" => format_map(meta.labels.as_ref()),
        "metadata.annotations" => format_map(meta.annotations.as_ref()),
        "spec.nodeName" | "spec.host" => downward.node_name.clone(),
        "spec.serviceAccountName" => account.unwrap_or_default(),
        "status.hostIP" => downward.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => downward.host_ips.join(","),
        "status.podIP" => downward.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => downward.pod_ips.join(","),
        other => return Err(format!("unsupported fieldPath: {other}")),
    })
}

/// A container's request or limit, in units of the divisor, rounded up.
pub fn resource_value(
    pod: &Pod,
    default_container: &str,
    selector: &ResourceFieldSelector,
    downward: &DownwardValues,
) -> Result<String, String> {
    let name = selector.container_name.as_deref().filter(|n| !n.is_empty()).unwrap_or(default_container);
    let container = podsync::pod::container(pod, name).ok_or_else(|| format!("container {name} not found"))?;
    let value = match selector.resource.split_once('.') {
        Some(("limits", name)) => resources::effective_limit(&container, name, &downward.allocatable),
        Some(("requests", name)) => resources::effective_request(&container, name),
        _ => return Err(format!("unsupported container resource : {}", selector.resource)),
    };
    let one = Quantity("1".into());
    let divisor = selector.divisor.as_ref().filter(|q| quantity::milli(q) > 0).unwrap_or(&one);
    Ok(quantity::divide(&value, divisor).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "labels": {"a": "1", "b": "x\"y"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]}}))
        .expect("a pod");
        let downward =
            DownwardValues { pod_ips: vec!["10.0.0.1".into(), "fd00::1".into()], ..DownwardValues::default() };
        let check = |path: &str, expected: Result<&str, ()>| {
            assert_eq!(field_value(&pod, path, &downward).as_deref().map_err(|_| ()), expected, "{path}");
        };
        check("metadata.name", Ok("p"));
        check("metadata.labels['a']", Ok("1"));
        check("metadata.labels['missing']", Ok(""));
        check("metadata.labels", Ok("a=\"1\"\nb=\"x\\\"y\""));
        check("status.podIPs", Ok("10.0.0.1,fd00::1"));
        check("spec.nope", Err(()));
        let limit = |divisor: &str| {
            let selector = ResourceFieldSelector {
                resource: "limits.memory".into(),
                divisor: Some(Quantity(divisor.into())),
                container_name: None,
            };
            resource_value(&pod, "c", &selector, &downward).expect("a value")
        };
        assert_eq!((limit("1Mi").as_str(), limit("0").as_str()), ("64", "67108864"));
    }

    #[test]
    fn values_are_quoted_so_that_go_reads_them() {
        assert_eq!(format_map(Some(&[("k".into(), "\x1b\n\"'e\u{301}".into())].into())), "k=\"\\x1b\\n\\\"'e\u{301}\"");
    }
}
