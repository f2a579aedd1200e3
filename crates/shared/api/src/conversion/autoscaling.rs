//! Converts `autoscaling/v1` HorizontalPodAutoscalers, which have only a CPU target. As upstream, the other fields of
//! v2 are kept in annotations.

use serde_json::{Map, Value, json};

use super::Conversion;
use crate::meta;

pub(crate) const AUTOSCALERS: Conversion =
    Conversion { storage: ("autoscaling", "v2", "horizontalpodautoscalers"), from_storage, to_storage };

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const TARGET_CPU_FIELD: &str = "targetCPUUtilizationPercentage";
const CURRENT_CPU_FIELD: &str = "currentCPUUtilizationPercentage";

/// The fields of a metric, as pairs of a JSON pointer in v2 and a name in v1.
type FieldMappings = &'static [(&'static str, &'static str)];

/// The fields of each metric source in the spec.
const SPEC_FIELDS: &[(&str, FieldMappings)] = &[
    (
        "object",
        &[
            ("/describedObject", "target"),
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/target/value", "targetValue"),
            ("/target/averageValue", "averageValue"),
        ],
    ),
    (
        "pods",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/target/averageValue", "targetAverageValue"),
        ],
    ),
    ("resource", RESOURCE_SPEC_FIELDS),
    ("containerResource", RESOURCE_SPEC_FIELDS),
    (
        "external",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "metricSelector"),
            ("/target/value", "targetValue"),
            ("/target/averageValue", "targetAverageValue"),
        ],
    ),
];
const RESOURCE_SPEC_FIELDS: FieldMappings = &[
    ("/name", "name"),
    ("/container", "container"),
    ("/target/averageUtilization", "targetAverageUtilization"),
    ("/target/averageValue", "targetAverageValue"),
];

/// The fields of each metric source in the status.
const STATUS_FIELDS: &[(&str, FieldMappings)] = &[
    (
        "object",
        &[
            ("/describedObject", "target"),
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/current/value", "currentValue"),
            ("/current/averageValue", "averageValue"),
        ],
    ),
    (
        "pods",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "selector"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
    ("resource", RESOURCE_STATUS_FIELDS),
    ("containerResource", RESOURCE_STATUS_FIELDS),
    (
        "external",
        &[
            ("/metric/name", "metricName"),
            ("/metric/selector", "metricSelector"),
            ("/current/value", "currentValue"),
            ("/current/averageValue", "currentAverageValue"),
        ],
    ),
];
const RESOURCE_STATUS_FIELDS: FieldMappings = &[
    ("/name", "name"),
    ("/container", "container"),
    ("/current/averageUtilization", "currentAverageUtilization"),
    ("/current/averageValue", "currentAverageValue"),
];

fn from_storage(mut scaler: Value) -> Value {
    scaler["apiVersion"] = "autoscaling/v1".into();
    let (metrics, behavior) = (take_field(&mut scaler, "spec", "metrics"), take_field(&mut scaler, "spec", "behavior"));
    let (current, conditions) =
        (take_field(&mut scaler, "status", "currentMetrics"), take_field(&mut scaler, "status", "conditions"));
    let (cpu, others): (Vec<_>, Vec<_>) = items(&metrics).partition(|m| cpu_utilization(m, "target").is_some());
    if let Some(percent) = cpu.first().and_then(|m| cpu_utilization(m, "target")) {
        scaler["spec"][TARGET_CPU_FIELD] = percent.clone();
    }
    if let Some(percent) = items(&current).find_map(|m| cpu_utilization(m, "current")) {
        scaler["status"][CURRENT_CPU_FIELD] = percent.clone();
    }
    for count in ["currentReplicas", "desiredReplicas"] {
        let status = &mut scaler["status"];
        if status[count].is_null() {
            status[count] = 0.into();
        }
    }
    let others: Vec<Value> = others.into_iter().map(|m| metric_to_v1(m, SPEC_FIELDS)).collect();
    let current: Vec<Value> = items(&current).map(|m| metric_to_v1(m, STATUS_FIELDS)).collect();
    let conditions: Vec<Value> = items(&conditions).cloned().collect();
    for (name, list) in [(METRICS, others), (CURRENT_METRICS, current), (CONDITIONS, conditions)] {
        if !list.is_empty() {
            annotate(&mut scaler, name, &Value::Array(list));
        }
    }
    if behavior.is_object() {
        annotate(&mut scaler, BEHAVIOR, &with_go_field_names(&behavior));
    }
    scaler
}

pub(crate) fn to_storage(mut scaler: Value) -> Value {
    scaler["apiVersion"] = "autoscaling/v2".into();
    let take_annotation = |scaler: &mut Value, name: &str| -> Value {
        let text = meta::metadata_mut(scaler).get_mut("annotations").and_then(|all| all.as_object_mut()?.remove(name));
        text.and_then(|text| serde_json::from_str(text.as_str()?).ok()).unwrap_or_default()
    };
    let [metrics, current, conditions, behavior] =
        [METRICS, CURRENT_METRICS, CONDITIONS, BEHAVIOR].map(|name| take_annotation(&mut scaler, name));
    let mut wanted: Vec<Value> = items(&metrics).map(|m| metric_to_v2(m, SPEC_FIELDS)).collect();
    if let Some(percent) = take_field(&mut scaler, "spec", TARGET_CPU_FIELD).as_i64() {
        wanted.push(json!({"type": "Resource", "resource": {"name": "cpu", "target": {
            "type": "Utilization", "averageUtilization": percent}}}));
    }
    if !wanted.is_empty() {
        scaler["spec"]["metrics"] = wanted.into();
    }
    let mut found: Vec<Value> = items(&current).map(|m| metric_to_v2(m, STATUS_FIELDS)).collect();
    if let Some(percent) = take_field(&mut scaler, "status", CURRENT_CPU_FIELD).as_i64().filter(|_| found.is_empty()) {
        found
            .push(json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}}));
    }
    if !found.is_empty() {
        scaler["status"]["currentMetrics"] = found.into();
    }
    if conditions.is_array() {
        scaler["status"]["conditions"] = conditions;
    }
    if behavior.is_object() {
        scaler["spec"]["behavior"] = rename_fields(&behavior, lower_first);
    }
    scaler
}

fn take_field(scaler: &mut Value, part: &str, field: &str) -> Value {
    let part = scaler.get_mut(part).and_then(Value::as_object_mut);
    part.and_then(|part| part.remove(field)).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the CPU utilization of a metric, in percent of the request.
fn cpu_utilization<'a>(metric: &'a Value, of: &str) -> Option<&'a Value> {
    let resource = metric.get("resource").filter(|_| metric["type"] == "Resource")?;
    resource.get(of)?.get("averageUtilization").filter(|percent| resource["name"] == "cpu" && percent.is_number())
}

fn annotate(scaler: &mut Value, name: &str, value: &Value) {
    let annotations = meta::metadata_mut(scaler).entry("annotations").or_insert_with(|| json!({}));
    // Unlike upstream's, this JSON has sorted keys, and no zero values for absent fields.
    annotations[name] = value.to_string().into();
}

fn metric_to_v1(metric: &Value, sources: &[(&str, FieldMappings)]) -> Value {
    let mut out = json!({"type": metric["type"]});
    for (source, fields) in sources {
        let Some(from) = metric.get(source) else { continue };
        let named = fields.iter().filter_map(|(at, name)| Some(((*name).to_owned(), from.pointer(at)?.clone())));
        out[source] = Value::Object(named.collect());
    }
    out
}

fn metric_to_v2(metric: &Value, sources: &[(&str, FieldMappings)]) -> Value {
    let mut out = json!({"type": metric["type"]});
    for (source, fields) in sources {
        let Some(from) = metric.get(source) else { continue };
        let mut to = json!({});
        for (at, name) in fields.iter().filter(|(_, name)| from.get(name).is_some_and(|v| !v.is_null())) {
            *at.split('/').skip(1).fold(&mut to, |place, step| &mut place[step]) = from[name].clone();
        }
        if let Some(target) = to.get_mut("target").filter(|_| sources == SPEC_FIELDS) {
            const KINDS: [(&str, &str); 3] =
                [("averageUtilization", "Utilization"), ("averageValue", "AverageValue"), ("value", "Value")];
            if let Some((_, kind)) = KINDS.iter().find(|(field, _)| target.get(field).is_some()) {
                target["type"] = (*kind).into();
            }
        }
        out[source] = to;
    }
    out
}

/// Upstream serializes its internal type here, so all fields are present and have their Go names.
fn with_go_field_names(behavior: &Value) -> Value {
    const RULES: &[(&str, &str)] = &[
        ("StabilizationWindowSeconds", "stabilizationWindowSeconds"),
        ("SelectPolicy", "selectPolicy"),
        ("Policies", "policies"),
        ("Tolerance", "tolerance"),
    ];
    let rules = |rules: Option<&Value>| -> Value {
        let Some(rules) = rules else { return Value::Null };
        RULES
            .iter()
            .map(|(go, name)| ((*go).to_owned(), rename_fields(&rules[name], upper_first)))
            .collect::<Map<_, _>>()
            .into()
    };
    json!({"ScaleUp": rules(behavior.get("scaleUp")), "ScaleDown": rules(behavior.get("scaleDown"))})
}

/// Renames all fields recursively, and drops null ones.
fn rename_fields(value: &Value, name: fn(&str) -> String) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| rename_fields(item, name)).collect::<Vec<_>>().into(),
        Value::Object(fields) => {
            let present = fields.iter().filter(|(_, value)| !value.is_null());
            present.map(|(field, value)| (name(field), rename_fields(value, name))).collect::<Map<_, _>>().into()
        }
        plain => plain.clone(),
    }
}

fn upper_first(field: &str) -> String {
    field.chars().take(1).flat_map(char::to_uppercase).chain(field.chars().skip(1)).collect()
}

fn lower_first(field: &str) -> String {
    field.chars().take(1).flat_map(char::to_lowercase).chain(field.chars().skip(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Value {
        let metric = json!({"name": "queue", "selector": {"matchLabels": {"a": "b"}}});
        let object = json!({"apiVersion": "v1", "kind": "Service", "name": "s"});
        let used = json!({"averageUtilization": 40, "averageValue": "200m"});
        json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a", "annotations": {"own": "kept"}},
            "spec": {
                "minReplicas": 1, "maxReplicas": 3, "scaleTargetRef": {"kind": "Deployment", "name": "a"},
                "metrics": [
                    {"type": "Pods", "pods": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "5"}}},
                    {"type": "Object", "object": {"metric": metric, "describedObject": object,
                        "target": {"type": "Value", "value": "7"}}},
                    {"type": "External", "external": {"metric": {"name": "q"},
                        "target": {"type": "AverageValue", "averageValue": "9"}}},
                    {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c",
                        "target": {"type": "Utilization", "averageUtilization": 50}}},
                    {"type": "Resource", "resource": {"name": "cpu",
                        "target": {"type": "Utilization", "averageUtilization": 60}}},
                ],
                "behavior": {"scaleDown": {"selectPolicy": "Max", "stabilizationWindowSeconds": 5,
                    "policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}]}},
            },
            "status": {
                "currentReplicas": 2, "desiredReplicas": 2,
                "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": used}}],
                "conditions": [{"type": "AbleToScale", "status": "True"}],
            },
        })
    }

    #[test]
    fn there_and_back() {
        let first = from_storage(full());
        assert_eq!(
            (&first["spec"][TARGET_CPU_FIELD], &first["status"][CURRENT_CPU_FIELD]),
            (&json!(60), &json!(40)),
            "{first:#}"
        );
        assert_eq!((&first["spec"]["metrics"], &first["spec"]["behavior"]), (&Value::Null, &Value::Null));
        assert_eq!(to_storage(first), full());
    }

    #[test]
    fn as_upstream_writes_it() {
        let first = from_storage(full());
        let take_annotation = |name: &str| -> Value {
            serde_json::from_str(first["metadata"]["annotations"][name].as_str().expect("noted")).expect("JSON")
        };
        let rules = json!({"ScaleUp": null, "ScaleDown": {"StabilizationWindowSeconds": 5, "SelectPolicy": "Max",
            "Policies": [{"Type": "Pods", "Value": 4, "PeriodSeconds": 15}], "Tolerance": null}});
        assert_eq!(take_annotation(BEHAVIOR), rules);
        let pods = json!({"type": "Pods", "pods": {"metricName": "queue", "targetAverageValue": "5",
            "selector": {"matchLabels": {"a": "b"}}}});
        assert_eq!(take_annotation(METRICS)[0], pods);
        let used = json!([{"type": "Resource", "resource": {"name": "cpu", "currentAverageUtilization": 40,
            "currentAverageValue": "200m"}}]);
        assert_eq!(take_annotation(CURRENT_METRICS), used);
        assert_eq!(first["metadata"]["annotations"]["own"], "kept");
    }

    #[test]
    fn what_was_never_in_the_second_version() {
        let plain = json!({"apiVersion": "autoscaling/v1", "metadata": {"name": "a"}, "spec": {"maxReplicas": 3}});
        assert_eq!(to_storage(plain)["spec"], json!({"maxReplicas": 3}));
        let wrong = json!({"metadata": {"annotations": {METRICS: "[", BEHAVIOR: "7"}}, "spec": {TARGET_CPU_FIELD: 5}});
        assert_eq!(to_storage(wrong)["spec"]["metrics"].as_array().map(Vec::len), Some(1));
    }
}
