//! The legacy group: `v1`, without the workload kinds.

use serde_json::Value;

use super::{cluster, namespaced, text};
use crate::names::NameRule;
use crate::printers::{config, events, network, node, storage};
use crate::table::{FieldGetter, FieldReader, Resource, Sub, Text, Verbs};

const V1: (&str, &str) = ("", "v1");

pub(super) fn rows() -> Vec<Resource> {
    vec![
        namespace(),
        cluster(V1, "Node", "nodes")
            .short(&["no"])
            .subs(&[Sub::Proxy, Sub::Status])
            .fields(&[("spec.unschedulable", |o| (text(o, "/spec/unschedulable") == "true").to_string())])
            .printed(node::node()),
        component_status(),
        namespaced(V1, "Service", "services")
            .short(&["svc"])
            .with_name_rule(NameRule::Label)
            .in_category_all()
            .subs(&[Sub::Proxy, Sub::Status])
            .fields(&[("spec.clusterIP", |o| text(o, "/spec/clusterIP")), ("spec.type", |o| text(o, "/spec/type"))])
            .printed(network::service()),
        namespaced(V1, "Endpoints", "endpoints")
            .short(&["ep"])
            .printed(network::endpoints())
            .deprecated("v1.33", "discovery.k8s.io/v1 EndpointSlice"),
        namespaced(V1, "ConfigMap", "configmaps").short(&["cm"]).printed(config::config_map()),
        namespaced(V1, "Secret", "secrets").fields(&[("type", |o| text(o, "/type"))]).printed(config::secret()),
        namespaced(V1, "ServiceAccount", "serviceaccounts")
            .short(&["sa"])
            .subs(&[Sub::Token])
            .printed(crate::printers::name_and_age()),
        namespaced(V1, "Event", "events")
            .with_name_rule(NameRule::PathSegment)
            .short(&["ev"])
            .fields(EVENT_FIELDS)
            .printed(events::event()),
        cluster(V1, "PersistentVolume", "persistentvolumes")
            .short(&["pv"])
            .subs(&[Sub::Status])
            .printed(storage::persistent_volume()),
        namespaced(V1, "PersistentVolumeClaim", "persistentvolumeclaims")
            .short(&["pvc"])
            .subs(&[Sub::Status])
            .printed(storage::persistent_volume_claim()),
        namespaced(V1, "LimitRange", "limitranges").short(&["limits"]),
        namespaced(V1, "ResourceQuota", "resourcequotas")
            .short(&["quota"])
            .subs(&[Sub::Status])
            .printed(config::resource_quota()),
    ]
}

fn component_status() -> Resource {
    Resource {
        verbs: Verbs::Read,
        deprecated: Some("v1 ComponentStatus is deprecated in v1.19+".into()),
        ..cluster(V1, "ComponentStatus", "componentstatuses").short(&["cs"]).printed(config::component_status())
    }
}

/// Namespaces have no `deletecollection`, because each must be emptied before it is deleted.
fn namespace() -> Resource {
    let row = cluster(V1, "Namespace", "namespaces")
        .short(&["ns"])
        .with_name_rule(NameRule::Label)
        .subs(&[Sub::Finalize, Sub::Status])
        .fields(&[("status.phase", |o| text(o, "/status/phase"))])
        .printed(config::namespace());
    Resource { delete_collection: false, ..row }
}

const EVENT_FIELDS: &[(&str, FieldReader)] = &[
    ("involvedObject.kind", |o| text(o, "/involvedObject/kind")),
    ("involvedObject.namespace", |o| text(o, "/involvedObject/namespace")),
    ("involvedObject.name", |o| text(o, "/involvedObject/name")),
    ("involvedObject.uid", |o| text(o, "/involvedObject/uid")),
    ("involvedObject.apiVersion", |o| text(o, "/involvedObject/apiVersion")),
    ("involvedObject.resourceVersion", |o| text(o, "/involvedObject/resourceVersion")),
    ("involvedObject.fieldPath", |o| text(o, "/involvedObject/fieldPath")),
    ("reason", |o| text(o, "/reason")),
    ("reportingComponent", |o| text(o, "/reportingComponent")),
    ("source", event_source),
    ("type", |o| text(o, "/type")),
];

/// Returns the same fields in the same order, with their `events.k8s.io` names. The values are read from the stored
/// core Event.
pub(super) fn events_v1_fields() -> Vec<(Text, FieldGetter)> {
    let renamed = |name: &'static str| match name.split_once('.') {
        Some(("involvedObject", field)) => Text::from(format!("regarding.{field}")),
        _ if name == "reportingComponent" => "reportingController".into(),
        _ => name.into(),
    };
    EVENT_FIELDS.iter().map(|&(name, read)| (renamed(name), FieldGetter::Builtin(read))).collect()
}

/// An event of the newer API has its source in `reportingComponent`.
fn event_source(event: &Value) -> String {
    let component = text(event, "/source/component");
    if component.is_empty() { text(event, "/reportingComponent") } else { component }
}
