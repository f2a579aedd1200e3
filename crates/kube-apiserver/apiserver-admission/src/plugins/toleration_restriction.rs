//! PodTolerationRestriction: default and allowed tolerations, by namespace or for the whole cluster.

use std::collections::HashMap;

use api::{ApiError, meta};
use k8s_openapi::api::core::v1::{PodSpec, Toleration};
use registry::validation::resources::qos_class;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::plain_error;
use crate::operation::Operation;
use crate::plugin::Attributes;

const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";
/// The number of tolerations is limited, because merging compares every pair of them.
const MAX_MERGED_TOLERATIONS: usize = 2000;

/// Adds the default tolerations to a new pod, and one for memory pressure unless the pod is BestEffort.
pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    if !a.writes_pod() || !pod["spec"].is_object() {
        return Ok(());
    }
    let mut added = Vec::new();
    if a.operation == Operation::Create {
        let of_cluster = || a.flags.settings.tolerations.default.clone();
        added = of_namespace(a, pod, DEFAULTS).await?.or_else(of_cluster).unwrap_or_default();
    }
    add(pod, added)?;
    validate(a, pod).await
}

fn add(pod: &mut Value, mut added: Vec<Toleration>) -> Result<(), ApiError> {
    let spec: PodSpec = codec::from_value(&pod["spec"]).map_err(ApiError::internal)?;
    if qos_class(&spec) != "BestEffort" {
        let [key, operator, effect] =
            ["node.kubernetes.io/memory-pressure", "Exists", "NoSchedule"].map(|text| Some(text.to_owned()));
        added.push(Toleration { key, operator, effect, ..Toleration::default() });
    }
    if !added.is_empty() {
        let all = Vec::from_iter(spec.tolerations.into_iter().flatten().chain(added).map(normalized));
        if all.len() > MAX_MERGED_TOLERATIONS {
            return Err(ApiError::bad_request(format!(
                "PodTolerationRestriction allows at most {MAX_MERGED_TOLERATIONS} tolerations"
            )));
        }
        pod["spec"]["tolerations"] = json!(without_redundant(&all));
    }
    Ok(())
}

/// Rejects tolerations that the allowed list does not cover. An empty list allows everything.
pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let given = &pod["spec"]["tolerations"];
    if !a.writes_pod() || given[0].is_null() {
        return Ok(());
    }
    let (scope, allowed) = match of_namespace(a, pod, ALLOWED).await? {
        Some(allowed) => ("namespace", allowed),
        None => ("cluster", a.flags.settings.tolerations.whitelist.clone().unwrap_or_default()),
    };
    let allowed = Vec::from_iter(allowed.into_iter().map(normalized));
    let mut given = Vec::<Toleration>::deserialize(given).map_err(ApiError::internal)?.into_iter().map(normalized);
    if allowed.is_empty() || given.all(|toleration| allowed.iter().any(|wide| covers(wide, &toleration))) {
        return Ok(());
    }
    Err(plain_error(format!(
        "pod tolerations (possibly merged with namespace default tolerations) conflict with its {scope} whitelist"
    )))
}

async fn of_namespace(a: &Attributes<'_>, pod: &Value, key: &str) -> Result<Option<Vec<Toleration>>, ApiError> {
    let namespace = a.namespace(meta::namespace(pod)).await?.value();
    let invalid = |error| plain_error(format!("invalid namespace annotation {key}: {error}"));
    meta::annotation(&namespace, key).map(parse).transpose().map_err(invalid)
}

/// Field names are case-insensitive, as in Go. Ignoring a `Key` would turn its toleration into a wildcard.
fn parse(text: &str) -> serde_json::Result<Vec<Toleration>> {
    let list: Option<Vec<HashMap<String, Value>>> = if text.is_empty() { None } else { serde_json::from_str(text)? };
    let canonical = |(field, value): (String, Value)| (field.to_lowercase().replace("seconds", "Seconds"), value);
    let objects = list.into_iter().flatten().map(|fields| Value::from_iter(fields.into_iter().map(canonical)));
    objects.map(|object| Toleration::deserialize(&object)).collect()
}

fn normalized(mut toleration: Toleration) -> Toleration {
    for field in [&mut toleration.key, &mut toleration.operator, &mut toleration.value, &mut toleration.effect] {
        field.take_if(|text| text.is_empty());
    }
    toleration
}

/// Drops each toleration that another covers. Of equal ones, the first stays.
fn without_redundant(all: &[Toleration]) -> Vec<&Toleration> {
    let mut kept: Vec<&Toleration> = Vec::new();
    for (index, toleration) in all.iter().enumerate() {
        let later = all[index + 1..].iter().filter(|other| *other != toleration);
        if !kept.iter().copied().chain(later).any(|wide| covers(wide, toleration)) {
            kept.push(toleration);
        }
    }
    kept
}

/// Whether `wide` tolerates every taint that `narrow` does, for at least as long.
fn covers(wide: &Toleration, narrow: &Toleration) -> bool {
    let has_key_and_value = match wide.operator.as_deref() {
        Some("Exists") => wide.key.is_none() || wide.key == narrow.key,
        Some("Equal") | None => {
            narrow.operator.as_deref() == Some("Equal") && wide.key == narrow.key && wide.value == narrow.value
        }
        Some(_) => false,
    };
    let has_effect = wide.effect.is_none() || wide.effect == narrow.effect;
    let limit = wide.toleration_seconds.filter(|_| wide.effect.as_deref() == Some("NoExecute"));
    let lasts = limit.is_none_or(|limit| narrow.toleration_seconds.is_some_and(|seconds| seconds <= limit));
    wide == narrow || (has_key_and_value && has_effect && lasts)
}
