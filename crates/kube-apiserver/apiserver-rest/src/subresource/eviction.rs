//! `pods/eviction`: a delete that respects the pod's PodDisruptionBudget.

use api::field::{Error, Path};
use api::selector::Selector;
use api::{ApiError, ErrorList, meta};
use apiserver_admission::operation::Operation;
use apiserver_admission::{chain as admission, dynamic};
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::Reply;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::{Deletion, WriteOptions};
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use apiserver_storage::objects;
use features::{Gate, Version};
use http::StatusCode;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::{Value, json};

use crate::call::Call;
use crate::decode;
use crate::verbs::corrupt_objects::UNSAFE_OPTION;
use crate::write::update::{self, Target};
use crate::write::{delete, managed_fields};

/// The Retry-After while a budget is still being computed. A real denial has none, because client-go would then retry
/// silently and `kubectl drain` could not say why it is waiting.
const RETRY_SECONDS: i32 = 10;
/// The most evictions in progress that the disruption controller can track.
const MAX_DISRUPTED: usize = 2000;

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { kind, request, .. } = call;
    let info = &request.info;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let (group, version, name) = api::table::Sub::Eviction.kind(&kind.row);
    let row = api::table::Resource { group, version, kind: name, ..(*kind.row).clone() };
    let mut eviction = decode::object(request, ObjectSchema::builtin(&row), options.field_validation).await?;
    if meta::name(&eviction) != info.name {
        return Err(ApiError::bad_request("name in URL does not match name in Eviction object"));
    }
    admission::admit_subresource_post(call.api, call.kind, &request.info, &Writer::of(request, options.dry_run))
        .await?;
    managed_fields::track_transient(&call.transient(), ObjectSchema::builtin(&row), &mut eviction).await?;
    let eviction = dynamic::admit_transient(&call.transient(), Operation::Create, eviction, options.dry_run).await?;
    let given = &eviction["deleteOptions"];
    if kind.features.is_on(Gate::AllowUnsafeMalformedObjectDeletion) && given[UNSAFE_OPTION] == true {
        let why = "can not be set for pod eviction, try after removing the option";
        let errors =
            ErrorList::from_iter([Error::invalid(&Path::new("deleteOptions").child(UNSAFE_OPTION), true, why)]);
        return Err(ApiError::invalid("policy", "Eviction", &info.name, &errors));
    }
    // The query holds create options, so it is not used for the deletion.
    let mut deletion = Deletion::parse(given.to_string().as_bytes(), &Query::parse(""))?;
    deletion.dry_run |= options.dry_run;
    let writer = Writer::of(request, deletion.dry_run);
    while !try_evict(call, &writer, deletion.clone()).await? {}
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Ok(Reply::json(StatusCode::CREATED, &status))
}

/// Tries to evict the pod. Returns false if it has become ready since the budget was checked.
async fn try_evict(call: &Call<'_>, writer: &Writer<'_>, mut deletion: Deletion) -> Result<bool, ApiError> {
    let Call { api, kind, request } = *call;
    let (namespace, name) = (&request.info.namespace, &request.info.name);
    let pod = objects::live(api, kind, namespace, name).await?;
    let pod = pod.ok_or_else(|| ApiError::not_found(kind.row.group_resource(), name))?;
    // Check the preconditions first, so that an eviction that will be rejected uses no budget.
    delete::check_preconditions(kind, &pod.value, &deletion)?;
    admission::admit_delete(api, kind, writer, &pod.value, &deletion).await?;
    deletion.uid = Some(meta::uid(&pod.value).to_owned());
    if !needs_no_budget(&pod.value) {
        consume_budget(call, writer, &pod.value, is_ready(&pod.value)).await?;
    }
    if !mark(call, writer, &deletion, is_ready(&pod.value)).await? {
        return Ok(false);
    }
    // The precondition was checked when the condition was set, which changed the resourceVersion.
    deletion.resource_version = None;
    delete::one(api, kind, writer, namespace, name, &deletion).await.map(|_| true)
}

/// Returns whether the pod can be evicted without a budget: it is finished, pending or already terminating.
fn needs_no_budget(pod: &Value) -> bool {
    let phase = pod["status"]["phase"].as_str().unwrap_or_default();
    matches!(phase, "Succeeded" | "Failed" | "Pending") || meta::is_deleting(pod)
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
}

/// Sets the DisruptionTarget condition, so that a Job can avoid counting the eviction as a failure.
async fn mark(call: &Call<'_>, writer: &Writer<'_>, deletion: &Deletion, was_ready: bool) -> Result<bool, ApiError> {
    let Call { api, kind, request } = *call;
    let target = Target::trusted(kind, &request.info.namespace, &request.info.name, "status");
    let now = meta::format_time(request.now);
    let holds = |pod: &Value| was_ready || !is_ready(pod);
    let mark = |old: &Value| {
        delete::check_preconditions(kind, old, deletion)?;
        Ok(if holds(old) { with_disruption_target(old, &now) } else { old.clone() })
    };
    let written = update::update(api, writer, &target, &mark).await?;
    Ok(holds(&serde_json::from_slice(&written).map_err(ApiError::internal)?))
}

fn with_disruption_target(pod: &Value, now: &str) -> Value {
    let mut pod = pod.clone();
    let evicted = json!({"type": "DisruptionTarget", "status": "True", "lastProbeTime": null, "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting", "lastTransitionTime": now});
    set_condition(&mut pod, evicted);
    pod
}

fn set_condition(object: &mut Value, mut condition: Value) {
    let mut all = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    if let Some(same) = all.iter().find(|old| old["type"] == condition["type"] && old["status"] == condition["status"])
    {
        condition["lastTransitionTime"] = same["lastTransitionTime"].clone();
    }
    all.retain(|other| other["type"] != condition["type"]);
    all.push(condition);
    object["status"]["conditions"] = all.into();
}

/// Takes one disruption from the single budget that covers the pod.
async fn consume_budget(call: &Call<'_>, writer: &Writer<'_>, pod: &Value, ready: bool) -> Result<(), ApiError> {
    let Call { api, request, .. } = *call;
    api.caches().wait_for_own_writes(api.cached("poddisruptionbudgets")).await?;
    let budgets = api.cached("poddisruptionbudgets").in_namespace_checked(&request.info.namespace)?;
    let labels = meta::labels(pod);
    let covers = |entry: &std::sync::Arc<Entry>| {
        let value = entry.value();
        let selector = Selector::from_value(&value["spec"]["selector"]);
        selector.is_ok_and(|s| s.matches(&labels)).then_some(value)
    };
    let found: Vec<Value> = budgets.iter().filter_map(covers).collect();
    let budget = match found.as_slice() {
        [] => return Ok(()),
        [one] => one,
        _ => {
            return Err(ApiError::new(
                500,
                "",
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
    };
    // An unready pod needs no budget if enough others are healthy, or if the policy is `AlwaysAllow`.
    let policy = budget["spec"]["unhealthyPodEvictionPolicy"].as_str().unwrap_or_default();
    let count = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    let enough = count("currentHealthy") >= count("desiredHealthy") && count("desiredHealthy") > 0;
    if !ready && (policy == "AlwaysAllow" || enough) {
        return Ok(());
    }
    let kind = api.kind("policy", "v1", "poddisruptionbudgets");
    let target = Target::trusted(kind, meta::namespace(budget), meta::name(budget), "status");
    let now = meta::format_time(request.now);
    let spend = |old: &Value| {
        with_disruption(old, meta::name(pod), &now)
            .map_err(|error| with_backlog_cause(kind.features.version(), error, old))
    };
    update::update(api, writer, &target, &spend).await.map(drop)
}

/// From 1.37 on, the 403 for too many pending evictions has a cause that tells it from an authorization failure.
fn with_backlog_cause(version: Version, error: ApiError, budget: &Value) -> ApiError {
    if version < Version::V1_37 || error.code() != 403 {
        return error;
    }
    let why = "does not allow evicting pods currently: too many pending evictions not confirmed by PDB controller";
    error.with_causes(vec![budget_cause(budget, why)])
}

fn with_disruption(budget: &Value, pod: &str, now: &str) -> Result<Value, ApiError> {
    let status = &budget["status"];
    if status["observedGeneration"].as_i64().unwrap_or(0) < meta::generation(budget) {
        return Err(too_many(budget, "is still being processed by the server.").with_retry_after(RETRY_SECONDS));
    }
    let allowed = status["disruptionsAllowed"].as_i64().unwrap_or(0);
    let disrupted = status["disruptedPods"].as_object().map_or(0, serde_json::Map::len);
    if disrupted > MAX_DISRUPTED {
        let gr = api::status::GroupResource { group: "policy", resource: "poddisruptionbudgets" };
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(ApiError::forbidden(gr, meta::name(budget), why));
    }
    if allowed <= 0 {
        let why = denial_reason(status);
        return Err(too_many(budget, &why));
    }
    let mut new = budget.clone();
    new["status"]["disruptionsAllowed"] = (allowed - 1).into();
    new["status"]["disruptedPods"][pod] = now.into();
    if allowed == 1 {
        let closed = json!({"type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": status["observedGeneration"], "lastTransitionTime": now});
        set_condition(&mut new, closed);
    }
    Ok(new)
}

/// Describes why a budget allows no disruption. Its counts are stale if its controller has failed.
fn denial_reason(status: &Value) -> String {
    const NO_EVICTIONS: &str = "does not allow evicting pods currently";
    let [needs, has] = ["desiredHealthy", "currentHealthy"].map(|field| status[field].as_i64().unwrap_or(0));
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let condition = conditions.find(|one| one["type"] == "DisruptionAllowed" && one["status"] == "False");
    match ["reason", "message"]
        .map(|field| condition.and_then(|condition| condition[field].as_str()).unwrap_or_default())
    {
        ["SyncFailed", why] if !why.is_empty() => format!("{NO_EVICTIONS} because it failed sync: {why}"),
        _ if has <= needs => format!("needs {needs} healthy pods and has {has} currently"),
        [_, ""] => NO_EVICTIONS.to_owned(),
        [reason, why] => format!("{NO_EVICTIONS} ({reason}): {why}"),
    }
}

fn budget_cause(budget: &Value, why: &str) -> StatusCause {
    StatusCause {
        reason: Some("DisruptionBudget".to_owned()),
        message: Some(format!("The disruption budget {} {why}", meta::name(budget))),
        field: None,
    }
}

fn too_many(budget: &Value, why: &str) -> ApiError {
    let message = "Cannot evict pod as it would violate the pod's disruption budget.";
    ApiError::new(429, "TooManyRequests", message).with_causes(vec![budget_cause(budget, why)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_pending_evictions_have_a_cause_from_1_37_on() {
        let pods = serde_json::Map::from_iter((0..=MAX_DISRUPTED).map(|nth| (nth.to_string(), json!("now"))));
        let budget = json!({"metadata": {"name": "b"}, "status": {"disruptionsAllowed": 1, "disruptedPods": pods}});
        let reason = |version| {
            let error =
                with_backlog_cause(version, with_disruption(&budget, "p", "now").expect_err("refused"), &budget);
            error.into_status().details?.causes?.remove(0).reason
        };
        assert_eq!([reason(Version::V1_36), reason(Version::V1_37)], [None, Some("DisruptionBudget".to_owned())]);
    }

    #[test]
    fn the_disruption_condition_is_set_once() {
        let pod = with_disruption_target(
            &with_disruption_target(&json!({"status": {"conditions": [{"type": "Ready"}]}}), "a"),
            "b",
        );
        let conditions = pod["status"]["conditions"].as_array().expect("conditions");
        assert_eq!((conditions.len(), &conditions[1]["lastTransitionTime"]), (2, &json!("a")));
    }

    #[test]
    fn a_budget_is_spent_and_then_empty() {
        let budget = json!({"metadata": {"name": "b", "generation": 1}, "status": {
            "observedGeneration": 1, "disruptionsAllowed": 1, "desiredHealthy": 2, "currentHealthy": 3}});
        let once = with_disruption(&budget, "p", "now").expect("allowed");
        assert_eq!(once["status"]["disruptionsAllowed"], 0);
        assert_eq!(once["status"]["disruptedPods"]["p"], "now");
        assert_eq!(once["status"]["conditions"][0]["reason"], "InsufficientPods");
        let error = with_disruption(&once, "q", "now").expect_err("refused");
        assert_eq!(error.code(), 429);
        assert_eq!(error.status().details.as_ref().and_then(|d| d.retry_after_seconds), None);
        let cause = &error.status().details.as_ref().and_then(|d| d.causes.as_ref()).expect("a cause")[0];
        assert_eq!(cause.message.as_deref(), Some("The disruption budget b does not allow evicting pods currently"));
    }

    #[test]
    fn a_denial_explains_the_budget() {
        let mut status = json!({"desiredHealthy": 2, "currentHealthy": 2});
        assert_eq!(denial_reason(&status), "needs 2 healthy pods and has 2 currently");
        status["conditions"] =
            json!([{"type": "DisruptionAllowed", "status": "False", "reason": "SyncFailed", "message": "x"}]);
        assert_eq!(denial_reason(&status), "does not allow evicting pods currently because it failed sync: x");
    }
}
