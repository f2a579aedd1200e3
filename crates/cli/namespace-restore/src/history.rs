//! Reads from the object history what the deletion of a namespace or a PVC removed.

use api::meta;
use host_setup::resource::Resource;
use host_setup::rest::{Api, each};
use serde_json::Value;

use crate::object::{revision, text};
use crate::progress::Log;
use crate::saved::Deletion;

/// The most that the API server returns.
const TIMELINE_LIMIT: usize = 5000;
/// Progress is printed after this many objects.
const PROGRESS_INTERVAL: usize = 200;

/// Returns an object's versions, oldest first. Upstream's API server has none.
fn versions(api: &Api, path: &str) -> anyhow::Result<Vec<Value>> {
    let history = api.find(&format!("{path}/history"))?.unwrap_or_default();
    Ok(each(&history["versions"]).cloned().collect())
}

/// Returns the version in which the last deletion began.
fn last_deletion_request(versions: &[Value]) -> Option<&Value> {
    let is_request = |[before, after]: &&[Value; 2]| {
        before["uid"] == after["uid"] && !meta::is_deleting(&before["object"]) && meta::is_deleting(&after["object"])
    };
    versions.array_windows().rfind(is_request).map(|[_, request]| request)
}

/// Returns an object as it was before the revision `end`. A status update may have given that state a later revision.
fn state_before(versions: &[Value], uid: &Value, end: u64) -> Option<Value> {
    let mut own = versions.iter().filter(|version| version["uid"] == *uid);
    let version = own.clone().rfind(|version| revision(&version["resourceVersion"]) < end).or_else(|| own.next())?;
    let mut object = version["object"].clone();
    for field in ["uid", "resourceVersion"] {
        object["metadata"][field] = version[field].clone();
    }
    Some(object)
}

fn deletion_of(versions: &[Value], request: &Value) -> Option<Deletion> {
    let object = state_before(versions, &request["uid"], revision(&request["resourceVersion"]))?;
    Some(Deletion { time: meta::time(text(&request["time"]))?, objects: vec![object], ..Deletion::default() })
}

/// Returns the last deletion of a PVC that was bound, to `volume` if that is given.
pub fn claim_deletion(
    api: &Api,
    namespace: &str,
    name: &str,
    volume: Option<&str>,
) -> anyhow::Result<Option<Deletion>> {
    let versions = versions(api, &format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"))?;
    let was_bound = |version: &Value| {
        version["object"]["spec"]["volumeName"].as_str().is_some_and(|name| volume.is_none_or(|wanted| wanted == name))
    };
    let last = versions.iter().rfind(|version| version["operation"] == "Deleted" && was_bound(version));
    Ok(last.and_then(|last| deletion_of(&versions, last)))
}

/// Returns the last deletion of a namespace.
pub fn namespace_deletion(api: &Api, namespace: &str, log: &mut Log<'_>) -> anyhow::Result<Option<Deletion>> {
    let own = versions(api, &format!("/api/v1/namespaces/{namespace}"))?;
    let Some(request) = last_deletion_request(&own) else { return Ok(None) };
    let Some(mut deletion) = deletion_of(&own, request) else { return Ok(None) };
    let removal = own.iter().find(|version| version["uid"] == request["uid"] && version["operation"] == "Deleted");
    let start = revision(&request["resourceVersion"]);
    let end = removal.map_or(u64::MAX, |removal| revision(&removal["resourceVersion"]));
    let timeline = api.get(&format!(
        "/apis/history.coxswain.io/v1/namespaces/{namespace}/timeline?controllers=true&limit={TIMELINE_LIMIT}"
    ))?;
    each(&timeline["warnings"]).for_each(|warning| log.line(&format!("warning: object history: {}", text(warning))));
    for change in each(&timeline["changes"]).filter(|change| change["operation"] == "Deleted") {
        let at = revision(&change["resourceVersion"]);
        if at < start {
            deletion.earlier.insert(text(&change["uid"]).to_owned());
        } else if at < end {
            let [api_version, plural] = ["apiVersion", "resource"].map(|field| text(&change[field]).to_owned());
            let path = Resource { api_version, plural, is_namespaced: true }.path(namespace, text(&change["name"]));
            deletion.objects.extend(state_before(&versions(api, &path)?, &change["uid"], start));
            if deletion.objects.len().is_multiple_of(PROGRESS_INTERVAL) {
                log.line(&format!("Read {} objects from the object history", deletion.objects.len()));
            }
        }
    }
    Ok(Some(deletion))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(uid: &str, revision: u64, is_deleting: bool) -> Value {
        let metadata = if is_deleting { json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}) } else { json!({}) };
        json!({"uid": uid, "resourceVersion": revision.to_string(), "object": {"metadata": metadata}})
    }

    #[test]
    fn a_deletion_counts_only_if_its_start_is_recorded() {
        let all = [version("a", 1, false), version("a", 2, true), version("a", 3, true), version("b", 4, false)];
        assert_eq!(last_deletion_request(&all), Some(&all[1]));
        assert_eq!(last_deletion_request(&all[1..]), None);
    }

    #[test]
    fn changes_during_the_deletion_are_ignored() {
        let all = [version("a", 2, false), version("a", 4, false), version("a", 6, true), version("b", 7, false)];
        for (end, expected) in [(1, "2"), (5, "4"), (9, "6")] {
            assert_eq!(meta::resource_version(&state_before(&all, &"a".into(), end).expect("a state")), expected);
        }
    }
}
