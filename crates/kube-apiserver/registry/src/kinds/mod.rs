//! The table: one row and one file per kind.

// Written out, or rustfmt would not find them.
pub mod api_service;
mod beta;
pub mod certificate_signing_request;
pub mod cluster_role;
pub mod cluster_role_binding;
mod cluster_trust_bundle;
pub mod config_map;
pub mod controller_revision;
pub mod cron_job;
pub mod csi_driver;
pub mod csi_node;
pub mod csi_storage_capacity;
pub mod custom_resource_definition;
pub mod daemon_set;
pub mod deployment;
pub mod device_class;
mod device_taint_rule;
pub mod endpoint_slice;
pub mod endpoints;
pub mod event;
pub mod events_event;
pub mod flow_schema;
pub mod horizontal_pod_autoscaler;
pub mod horizontal_pod_autoscaler_v1;
pub mod ingress;
pub mod ingress_class;
pub mod ip_address;
pub mod job;
pub mod lease;
pub mod limit_range;
pub mod mutating_admission_policy;
pub mod mutating_admission_policy_binding;
pub mod mutating_webhook_configuration;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod persistent_volume;
pub mod persistent_volume_claim;
pub mod pod;
mod pod_certificate_request;
pub mod pod_disruption_budget;
pub mod pod_group;
pub mod pod_template;
pub mod priority_class;
pub mod priority_level_configuration;
pub mod replica_set;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_claim_template;
pub mod resource_quota;
pub mod resource_slice;
pub mod role;
pub mod role_binding;
pub mod runtime_class;
pub mod secret;
pub mod service;
pub mod service_account;
pub mod service_cidr;
pub mod stateful_set;
pub mod storage_class;
mod storage_version_migration;
pub mod validating_admission_policy;
pub mod validating_admission_policy_binding;
pub mod validating_webhook_configuration;
pub mod volume_attachment;
pub mod volume_attributes_class;
pub mod workload;

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex, PoisonError};

use api::promoted;
use features::Features;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::gated::Gated;
use crate::ratchet::Ratchet;
use crate::strategy::{Context, Erased};

/// A built-in kind and its strategy.
pub struct Row {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    /// Does not handle gated fields, unlike the result of [`strategy_with`].
    strategy: &'static dyn Erased,
}

const fn row<T: k8s_openapi::Resource>(strategy: &'static dyn Erased) -> Row {
    Row { group: T::GROUP, version: T::VERSION, kind: T::KIND, strategy }
}

macro_rules! table {
    ($($module:ident: $($path:ident)::+,)*) => { &[$(row::<k8s_openapi::$($path)::+>(&Ratchet($module::Rules))),*] };
}

/// The kinds that every version has.
pub static TABLE: &[Row] = schema::stored_kinds!(table);

static PROMOTED: &[Row] = &[
    row::<promoted::ClusterTrustBundle>(&Ratchet(cluster_trust_bundle::Rules)),
    row::<promoted::DeviceTaintRule>(&Ratchet(device_taint_rule::Rules)),
    row::<promoted::PodCertificateRequest>(&Ratchet(pod_certificate_request::Rules)),
    row::<promoted::StorageVersionMigration>(&Ratchet(storage_version_migration::Rules)),
];

/// Returns the stored kinds of all versions.
pub(crate) fn rows() -> impl Iterator<Item = &'static Row> {
    TABLE.iter().chain(PROMOTED)
}

/// Returns the rules of a built-in kind in 1.36, or `None` for any other kind.
pub fn strategy_for(group: &str, version: &str, kind: &str) -> Option<&'static dyn Erased> {
    strategy_with(Features::DEFAULT, group, version, kind)
}

/// Like [`strategy_for`], for the given version and feature gates.
pub fn strategy_with(features: Features, group: &str, version: &str, kind: &str) -> Option<&'static dyn Erased> {
    // A process uses few combinations, so each is built once and kept.
    type Built = HashMap<(Features, [String; 3]), Option<&'static dyn Erased>>;
    static BUILT: LazyLock<Mutex<Built>> = LazyLock::new(Mutex::default);
    let is_beta = matches!((group, version), ("resource.k8s.io", "v1beta2") | (_, "v1beta1"));
    let stored_version = if is_beta { "v1" } else { version };
    let row = rows().find(|row| (row.group, row.version, row.kind) == (group, stored_version, kind))?;
    let build = || -> Option<&'static dyn Erased> {
        let rules = Box::leak(Box::new(Gated::new(features, row.kind, variant(features, row))));
        if is_beta { beta::of(row, version, rules) } else { Some(rules) }
    };
    let key = (features, [group, version, kind].map(str::to_owned));
    *BUILT.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_insert_with(build)
}

/// Returns the rules of a kind whose defaults or validation depend on the version or a gate.
fn variant(features: Features, row: &Row) -> &'static dyn Erased {
    match row.kind {
        "CSIDriver" if features.is_on(features::Gate::VolumeLimitScaling) => &Ratchet(csi_driver::WithLimitScaling),
        "HorizontalPodAutoscaler" if row.version == "v2" => horizontal_pod_autoscaler::variant(features),
        _ => row.strategy,
    }
}

/// A write to the main resource keeps the status, one to `/status` keeps the spec.
macro_rules! keep_other_half {
    ($new:expr, $old:expr, $ctx:expr) => {
        if $ctx.status {
            $new.spec.clone_from(&$old.spec);
        } else {
            $new.status.clone_from(&$old.status);
        }
    };
}
pub(crate) use keep_other_half;

/// Returns whether `keep_other_half` would change nothing.
macro_rules! has_other_half {
    ($new:expr, $old:expr, $ctx:expr) => {
        if $ctx.status { $new.spec == $old.spec } else { $new.status == $old.status }
    };
}
pub(crate) use has_other_half;

/// For kinds where the right to report a status is no right to relabel the object, or to have it collected.
fn keep_metadata(new: &mut ObjectMeta, old: &ObjectMeta, ctx: &Context) {
    if ctx.status {
        new.labels.clone_from(&old.labels);
        new.annotations.clone_from(&old.annotations);
        new.finalizers.clone_from(&old.finalizers);
        new.owner_references.clone_from(&old.owner_references);
        new.deletion_timestamp.clone_from(&old.deletion_timestamp);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn zero_values_are_filled_for_every_row() {
        let rows = Vec::from_iter(rows().map(|row| [row.group, row.version, row.kind]));
        assert_eq!(rows, crate::strategy::zero_values::KINDS);
    }

    #[test]
    fn a_status_that_is_apart_keeps_the_old_spec_and_is_checked_against_it() {
        let pods: &dyn Erased = &Ratchet(pod::Rules);
        assert!(pods.is_status_apart());
        let now = jiff::Timestamp::UNIX_EPOCH;
        let ctx = Context { now, namespace: "a".into(), seed: 0, status: true, approval: false };
        let spec = |claim: &str| json!({"containers": [{"name": "a"}], "resourceClaims": [{"name": claim}]});
        let old = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec("old")});
        for (claim, sent) in [("old", spec("old")), ("old", Value::Null), ("new", spec("new"))] {
            let mut new = old.clone();
            (new["spec"], new["status"]) = (sent, json!({"resourceClaimStatuses": [{"name": claim}]}));
            pods.prepare_update(&mut new, &old, &ctx).expect("a pod");
            assert_eq!(new["spec"], old["spec"]);
            assert_eq!(pods.check(&new, Some(&old), &ctx).expect("a pod").0.is_empty(), claim == "old");
        }
    }
}
