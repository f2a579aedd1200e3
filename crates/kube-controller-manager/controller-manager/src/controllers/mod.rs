//! Connects the pure controllers to the informers: which changes queue a key, and which cached objects its plan gets.
//! Each controller has one file and one row in `TABLE`.

use client::Key;
use controllers::metrics::Metric;
use controllers::{Failure, Plan};
use jiff::Timestamp;
use std::sync::Arc;

use crate::flags::Flags;
use crate::indexes::Indexes;
use crate::informers::{Caches, Informers};
use crate::names::{AUTOSCALER, GARBAGE_COLLECTOR, MIGRATOR, NAMESPACE};
use crate::object_counts::ObjectCounts;
use crate::samples::SampleRecorder;
use crate::work::{Controller, Metrics, WorkQueue};

mod balancer;
mod bootstrap_token;
mod certificate;
mod cluster_role;
mod cron_job;
mod daemon_set;
mod deployment;
mod device_taint_eviction;
mod disruption;
mod endpoint_slice;
mod endpoint_slice_mirroring;
mod endpoints;
mod ephemeral_volume;
mod job;
mod legacy_token;
mod node_ipam;
mod node_lifecycle;
mod node_ttl;
mod pod_certificates;
mod pod_gc;
mod protection;
mod replica_set;
mod replication_controller;
mod resource_claim;
mod resource_quota;
mod root_ca;
mod service_account;
mod service_account_token;
mod service_cidr;
mod stateful_set;
mod taint_eviction;
mod ttl_after_finished;
mod volume_attacher;
mod volume_binder;
mod volume_expander;

/// The informers and shared state with which a controller registers its event handlers.
pub struct Setup<'a> {
    pub informers: &'a mut Informers,
    pub caches: Caches,
    pub indexes: Indexes,
    pub flags: &'a Flags,
    pub metrics: &'a Metrics,
    pub samples: &'a SampleRecorder,
    pub counted: &'a Arc<ObjectCounts>,
}

pub struct Built {
    pub work: WorkQueue,
    pub workers: usize,
    pub controller: Arc<dyn Controller>,
    /// Whether plans read a Secret cache. Other controllers do not wait for those caches, because one undecryptable
    /// Secret keeps them from syncing.
    pub reads_secrets: bool,
    /// The counter of syncs that are skipped because a cache is stale.
    pub skips: Option<&'static Metric>,
}

type BuildFn = fn(&mut Setup) -> Built;

pub struct Row {
    /// The name in `--controllers`.
    pub name: &'static str,
    /// Upstream's earlier short name, which `--controllers` also accepts.
    pub alias: &'static str,
    /// The source component of its Events.
    pub component: &'static str,
    /// Its ServiceAccount with `--use-service-account-credentials`. If empty, it uses the manager's credentials.
    pub account: &'static str,
    pub build: BuildFn,
}

const fn row([name, alias]: [&'static str; 2], component: &'static str, account: &'static str, build: BuildFn) -> Row {
    Row { name, alias, component, account, build }
}

/// Returns the names and aliases of all controllers.
pub fn names() -> Vec<(&'static str, &'static str)> {
    TABLE.iter().map(|row| (row.name, row.alias)).chain([NAMESPACE, GARBAGE_COLLECTOR, AUTOSCALER, MIGRATOR]).collect()
}

pub const TABLE: &[Row] = &[
    row(["deployment-controller", "deployment"], "deployment-controller", "deployment-controller", deployment::build),
    row(["replicaset-controller", "replicaset"], "replicaset-controller", "replicaset-controller", replica_set::build),
    row(
        ["replicationcontroller-controller", "replicationcontroller"],
        "replication-controller",
        "replication-controller",
        replication_controller::build,
    ),
    row(["daemonset-controller", "daemonset"], "daemonset-controller", "daemon-set-controller", daemon_set::build),
    row(
        ["statefulset-controller", "statefulset"],
        "statefulset-controller",
        "statefulset-controller",
        stateful_set::build,
    ),
    row(["job-controller", "job"], "job-controller", "job-controller", job::build),
    row(["cronjob-controller", "cronjob"], "cronjob-controller", "cronjob-controller", cron_job::build),
    row(["endpoints-controller", "endpoint"], "endpoint-controller", "endpoint-controller", endpoints::build),
    row(
        ["endpointslice-controller", "endpointslice"],
        "endpoint-slice-controller",
        "endpointslice-controller",
        endpoint_slice::build,
    ),
    row(
        ["endpointslice-mirroring-controller", "endpointslicemirroring"],
        "endpoint-slice-mirroring-controller",
        "endpointslicemirroring-controller",
        endpoint_slice_mirroring::build,
    ),
    row(
        ["serviceaccount-controller", "serviceaccount"],
        "serviceaccount-controller",
        "service-account-controller",
        service_account::build,
    ),
    row(
        ["serviceaccount-token-controller", "serviceaccount-token"],
        "serviceaccount-token-controller",
        "",
        service_account_token::build,
    ),
    row(
        ["root-ca-certificate-publisher-controller", "root-ca-cert-publisher"],
        "root-ca-cert-publisher",
        "root-ca-cert-publisher",
        root_ca::build,
    ),
    row(["node-lifecycle-controller", "nodelifecycle"], "node-controller", "node-controller", node_lifecycle::build),
    row(
        ["taint-eviction-controller", "taint-eviction"],
        "taint-eviction-controller",
        "taint-eviction-controller",
        taint_eviction::build,
    ),
    row(["node-ipam-controller", "nodeipam"], "cidrAllocator", "node-controller", node_ipam::build),
    row(["pod-garbage-collector-controller", "podgc"], "pod-garbage-collector", "pod-garbage-collector", pod_gc::build),
    row(
        ["ttl-after-finished-controller", "ttl-after-finished"],
        "ttl-after-finished-controller",
        "ttl-after-finished-controller",
        ttl_after_finished::build,
    ),
    row(
        ["clusterrole-aggregation-controller", "clusterrole-aggregation"],
        "clusterrole-aggregation",
        "clusterrole-aggregation-controller",
        cluster_role::build,
    ),
    row(["service-lb-controller", "service"], "service-controller", "service-controller", balancer::build),
    row(
        ["service-cidr-controller", "service-cidr-controller"],
        "service-cidr-controller",
        "service-cidrs-controller",
        service_cidr::build,
    ),
    row(
        ["persistentvolume-binder-controller", "persistentvolume-binder"],
        "persistentvolume-controller",
        "persistent-volume-binder",
        volume_binder::build,
    ),
    row(
        ["persistentvolume-expander-controller", "persistentvolume-expander"],
        "volume_expand",
        "expand-controller",
        volume_expander::build,
    ),
    row(
        ["certificatesigningrequest-signing-controller", "csrsigning"],
        "certificate-controller",
        "certificate-controller",
        certificate::signer,
    ),
    row(
        ["certificatesigningrequest-approving-controller", "csrapproving"],
        "certificate-controller",
        "certificate-controller",
        certificate::approver,
    ),
    row(
        ["certificatesigningrequest-cleaner-controller", "csrcleaner"],
        "csrcleaner",
        "certificate-controller",
        certificate::cleaner,
    ),
    row(
        ["podcertificaterequest-cleaner-controller"; 2],
        "podcertificaterequestcleaner",
        "podcertificaterequestcleaner",
        pod_certificates::cleaner,
    ),
    row(
        ["kube-apiserver-serving-clustertrustbundle-publisher-controller"; 2],
        "kube-apiserver-serving-clustertrustbundle-publisher",
        "kube-apiserver-serving-clustertrustbundle-publisher",
        pod_certificates::publisher,
    ),
    row(
        ["ephemeral-volume-controller", "ephemeral-volume"],
        "ephemeral_volume",
        "ephemeral-volume-controller",
        ephemeral_volume::build,
    ),
    row(
        ["persistentvolumeclaim-protection-controller", "pvc-protection"],
        "pvc-protection-controller",
        "pvc-protection-controller",
        protection::build_for_pvcs,
    ),
    row(
        ["persistentvolume-protection-controller", "pv-protection"],
        "pv-protection-controller",
        "pv-protection-controller",
        protection::build_for_pvs,
    ),
    row(
        ["volumeattributesclass-protection-controller", "volumeattributesclass-protection-controller"],
        "vac-protection-controller",
        "volumeattributesclass-protection-controller",
        protection::build_for_attributes_classes,
    ),
    row(
        ["podgroup-protection-controller", "podgroup-protection-controller"],
        "podgroup-protection-controller",
        "podgroup-protection-controller",
        protection::build_for_pod_groups,
    ),
    row(
        ["persistentvolume-attach-detach-controller", "attachdetach"],
        "attachdetach-controller",
        "attachdetach-controller",
        volume_attacher::build,
    ),
    row(
        ["resourceclaim-controller", "resource-claim-controller"],
        "resource_claim",
        "resource-claim-controller",
        resource_claim::build,
    ),
    row(
        ["device-taint-eviction-controller", "device-taint-eviction-controller"],
        "device-taint-eviction-controller",
        "device-taint-eviction-controller",
        device_taint_eviction::build,
    ),
    row(["disruption-controller", "disruption"], "controllermanager", "disruption-controller", disruption::build),
    row(
        ["resourcequota-controller", "resourcequota"],
        "resourcequota-controller",
        "resourcequota-controller",
        resource_quota::build,
    ),
    row(
        ["bootstrap-signer-controller", "bootstrapsigner"],
        "bootstrap-signer",
        "bootstrap-signer",
        bootstrap_token::signer,
    ),
    row(["token-cleaner-controller", "tokencleaner"], "token-cleaner", "token-cleaner", bootstrap_token::cleaner),
    row(
        ["legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner"],
        "legacy-service-account-token-cleaner",
        "legacy-service-account-token-cleaner",
        legacy_token::build,
    ),
    row(["ttl-controller", "ttl"], "ttl-controller", "ttl-controller", node_ttl::build),
];

impl Setup<'_> {
    pub fn work_queue(&self, name: &'static str) -> WorkQueue {
        WorkQueue::new(name, self.metrics)
    }
}

pub fn built(work: WorkQueue, workers: usize, controller: impl Controller) -> Built {
    Built { work, workers, controller: Arc::new(controller), reads_secrets: false, skips: None }
}

/// Builds a controller that needs only [`Controller::plan`]. `plan` returns `None` if there is nothing to do.
pub(crate) fn from_plan_fn(
    work: WorkQueue,
    workers: usize,
    plan: impl Fn(&Key, Timestamp) -> Option<Plan> + Send + Sync + 'static,
) -> Built {
    built(work, workers, PlanFn(plan))
}

struct PlanFn<F>(F);

impl<F: Fn(&Key, Timestamp) -> Option<Plan> + Send + Sync + 'static> Controller for PlanFn<F> {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        self.0(key, now).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::flags::Args;
    use crate::names::FEATURE_GATED_CONTROLLERS;

    #[test]
    fn a_gated_controller_is_off_without_its_gate() {
        let is_off = |args: &[&str], name| {
            let args = Args::parse_from(["kube-controller-manager", "--kubeconfig", "x"].iter().chain(args));
            Flags::check(args, &names()).expect("valid").is_gated_off(name)
        };
        let names = names();
        for name in FEATURE_GATED_CONTROLLERS.iter().flat_map(|(names, _)| *names) {
            assert!(names.iter().any(|known| [known.0, known.1].contains(name)), "{name}");
            assert!(is_off(&["--controllers", name], name) && !is_off(&["--emulated-version=1.37"], name));
        }
        assert!(!is_off(&[], "job"));
    }
}
