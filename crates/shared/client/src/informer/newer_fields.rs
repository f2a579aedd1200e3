//! Keeps the fields that the Rust types lack in the objects of lists and watch events. See `features::carry`.

use std::borrow::Cow;

use features::carry;
use serde_json::Value;

/// Returns a LIST response or a watch event in which each object has its newer fields stashed.
pub(super) fn stashed<K>(json: &str) -> Cow<'_, str> {
    stashed_as(std::any::type_name::<K>(), json)
}

fn stashed_as<'a>(type_name: &str, json: &'a str) -> Cow<'a, str> {
    // Other types hold only a part of an object, so they are never written back.
    let kind = type_name.strip_prefix("k8s_openapi::").and_then(|path| path.rsplit("::").next());
    let Some(kind) = kind.filter(|kind| carry::may_need_stash(kind, json.as_bytes())) else { return json.into() };
    // The caller's decoder reports malformed text.
    let Ok(mut document) = json.parse::<Value>() else { return json.into() };
    if let Some(object) = document.get_mut("object") {
        carry::stash(kind, object);
    }
    for object in document.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        carry::stash(kind, object);
    }
    document.to_string().into()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_from_a_list_or_a_watch_is_written_back_whole() {
        let spec = json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {"mode": 448}}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec});
        let (list, event) = (json!({"items": [pod]}).to_string(), json!({"type": "ADDED", "object": pod}).to_string());
        let (mut pods, _) = codec::from_list::<Pod>(&stashed::<Pod>(&list)).expect("a list");
        pods.push(codec::from_event(&stashed::<Pod>(&event)).expect("an event"));
        for decoded in pods {
            let mut written = codec::to_value(&decoded).expect("JSON");
            carry::restore(&mut written);
            assert_eq!(written, pod);
        }
    }
}
