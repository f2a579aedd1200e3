//! The fields that a write cannot change, and therefore does not own in `managedFields`.

use api::table::{Resource, Sub};
use schema::Schemas;
use schema::apply::FieldSet;

/// The fields that each endpoint of a kind resets. No manager can own them through that endpoint.
#[derive(Clone, Debug, Default)]
pub struct ResetFields {
    main: FieldSet,
    subresources: Vec<(Sub, FieldSet)>,
    none: FieldSet,
}

impl ResetFields {
    pub fn of(row: &Resource) -> Self {
        let main: &[&str] = if row.custom.is_none() && row.kind == "CertificateSigningRequest" {
            &["spec", "status"]
        } else if row.has_subresource(Sub::Status) {
            &["status"]
        } else {
            &[]
        };
        Self {
            main: main.iter().copied().collect(),
            subresources: row.subresources.iter().map(|sub| (*sub, fields_reset_by(row, *sub))).collect(),
            none: FieldSet::default(),
        }
    }

    /// Returns the fields that a write to `subresource` cannot change.
    pub fn for_subresource(&self, subresource: &str) -> &FieldSet {
        if subresource.is_empty() {
            return &self.main;
        }
        self.subresources.iter().find(|(sub, _)| sub.name() == subresource).map_or(&self.none, |(_, fields)| fields)
    }
}

fn fields_reset_by(row: &Resource, sub: Sub) -> FieldSet {
    match sub {
        Sub::Status => reset_by_status(row).iter().copied().collect(),
        Sub::Approval => FieldSet::from_iter(["spec", "status.certificate"]),
        Sub::Finalize => FieldSet::from_iter(["status"]),
        Sub::EphemeralContainers => all_but_spec_fields(row, &["ephemeralContainers"]),
        Sub::Resize => all_but_spec_fields(row, &["containers", "initContainers", "resources"]),
        _ => FieldSet::default(),
    }
}

/// This must agree with `prepare_update` in the strategy of each kind.
fn reset_by_status(row: &Resource) -> &'static [&'static str] {
    match &*row.kind {
        _ if row.custom.is_some() => &["spec", "metadata"],
        "CertificateSigningRequest" => &["spec", "status.conditions"],
        "Pod" => &["spec", "metadata.deletionTimestamp", "metadata.ownerReferences"],
        "Deployment" => &["spec", "metadata.labels"],
        // Upstream allows no additions to this list of kinds whose status endpoint can change metadata.
        "CronJob"
        | "DaemonSet"
        | "HorizontalPodAutoscaler"
        | "Ingress"
        | "Job"
        | "Namespace"
        | "Node"
        | "PersistentVolume"
        | "PersistentVolumeClaim"
        | "PodDisruptionBudget"
        | "ReplicaSet"
        | "ReplicationController"
        | "ResourceQuota"
        | "Service"
        | "StatefulSet" => &["spec"],
        _ => &["spec", "metadata"],
    }
}

/// Returns the metadata, the status, and every field of the spec that is not in `writable`.
fn all_but_spec_fields(row: &Resource, writable: &[&str]) -> FieldSet {
    let node = Schemas::builtin().kind(&row.group, &row.version, &row.kind);
    let spec = node.and_then(|node| node.field("spec")?.node.object());
    let names = spec.into_iter().flat_map(|spec| spec.fields.iter()).map(|field| &*field.name);
    let paths: Vec<String> = names.filter(|name| !writable.contains(name)).map(|name| format!("spec.{name}")).collect();
    paths.iter().map(String::as_str).chain(["metadata", "status"]).collect()
}
