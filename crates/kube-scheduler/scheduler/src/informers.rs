//! The informers, and the handlers that pass their events to [`Core`]. Handlers only lock and apply;
//! they never wait.

use std::sync::Arc;
use std::time::Duration;

use api::workloads::PodGroup;
use client::{Change, Informer};
use daemon::CancellationToken;
use features::{Features, Gate};
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, ReplicationController};
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSINodeDriver, CSIStorageCapacity, StorageClass, VolumeAttachment,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::ListParams;
use kube::runtime::watcher;
use kube::{Api, Resource};
use scheduling::key::Key;
use scheduling::pod::Owner;
use scheduling::storage::{Capacity, Storage};

use crate::core::Core;
use crate::objects::{DisruptionBudget, Namespace, Node, Pod, Reduced, Service, Untrimmed, WatchedObject, Workload};
use crate::scheduler::{Shared, now};

/// The field selector that excludes finished pods, which use no resources.
pub(crate) const UNFINISHED_PODS_SELECTOR: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// Calls [`Informer::catch_up`]. The informer runs whether or not this is called.
type WaitForRevisionFn = Box<dyn Fn(u64) -> futures::future::BoxFuture<'static, ()> + Send + Sync>;

/// The informers that must be synced before the first scheduling cycle.
pub struct Informers(Vec<WaitForRevisionFn>);

impl Informers {
    pub async fn synced(&self) {
        self.wait_for_revision(0).await;
    }

    pub async fn wait_for_revision(&self, revision: u64) {
        futures::future::join_all(self.0.iter().map(|catch_up| catch_up(revision))).await;
    }
}

/// An informer event. `old` is `None` for an addition, and `new` for a deletion.
struct InformerEvent<'a, T> {
    metadata: &'a ObjectMeta,
    old: Option<&'a T>,
    new: Option<&'a T>,
}

impl<T> InformerEvent<'_, T> {
    fn name(&self) -> Box<str> {
        self.metadata.name.as_deref().unwrap_or_default().into()
    }

    fn key(&self) -> Key {
        (self.metadata.namespace.as_deref().unwrap_or_default().into(), self.name())
    }
}

struct InformerFactory<'a> {
    client: &'a kube::Client,
    shared: &'a Arc<Shared>,
    token: &'a CancellationToken,
}

impl InformerFactory<'_> {
    fn start<T: Reduced>(
        &self,
        config: watcher::Config,
        apply: impl Fn(&mut Core, InformerEvent<'_, T>) + Send + Sync + 'static,
    ) -> WaitForRevisionFn {
        let api = Api::<WatchedObject<T>>::all_with(self.client.clone(), &());
        let shared = self.shared.clone();
        let [added, updated, deleted] =
            shared.core.lock().metrics.event_histograms(&<WatchedObject<T> as kube::Resource>::kind(&()));
        let builder = Informer::builder(api, config).on_change(move |change| {
            let begun = std::time::Instant::now();
            let (old, new, duration) = match change {
                Change::Added(new) => (None, Some(&new.object), &added),
                Change::Updated { old, new } => (Some(&old.object), Some(&new.object), &updated),
                Change::Deleted(old) => (Some(&old.object), None, &deleted),
            };
            apply(&mut shared.core.lock(), InformerEvent { metadata: change.object().meta(), old, new });
            duration.observe(begun.elapsed().as_secs_f64());
            shared.wake.notify_one();
        });
        let informer = builder.start(self.token.clone());
        Box::new(move |revision| {
            let informer = informer.clone();
            Box::pin(async move { informer.wait_for_revision(revision).await })
        })
    }

    /// Watches DeviceTaintRules. Scheduling does not wait for them while the API server's gate is off.
    fn start_taint_rules(&self) -> WaitForRevisionFn {
        let catch_up = self.start(watcher::Config::default(), taint_rule_changed);
        let api = Api::<WatchedObject<Untrimmed<DeviceTaintRule>>>::all_with(self.client.clone(), &());
        Box::new(move |revision| {
            let (caught_up, api) = (catch_up(revision), api.clone());
            Box::pin(async move {
                tokio::select! { biased; () = caught_up => {}, () = wait_until_not_served(&api) => {} }
            })
        })
    }
}

/// Returns once a list is refused. With its gate off, an API server neither serves the kind nor grants access to it.
async fn wait_until_not_served(api: &Api<WatchedObject<Untrimmed<DeviceTaintRule>>>) {
    const PERIOD: Duration = Duration::from_millis(500);
    loop {
        tokio::time::sleep(PERIOD).await;
        if let Err(kube::Error::Api(status)) = api.list(&ListParams::default().limit(1)).await
            && matches!(status.code, 403 | 404)
        {
            return tracing::warn!(
                code = status.code,
                "cannot list DeviceTaintRules; scheduling without waiting for them"
            );
        }
    }
}

/// Starts watching everything that a decision depends on.
pub fn start(client: &kube::Client, shared: &Arc<Shared>, features: Features, token: &CancellationToken) -> Informers {
    let requires_drivers = features.is_on(Gate::VolumeLimitScaling);
    shared.core.lock().snapshot.csi.scores_capacity = features.is_on(Gate::StorageCapacityScoring);
    let factory = InformerFactory { client, shared, token };
    let unfiltered = watcher::Config::default;
    let mut all = vec![
        factory.start(unfiltered(), pdb_changed),
        factory.start(unfiltered(), move |core, update| csi_node_changed(core, update, requires_drivers)),
        factory.start(unfiltered(), attachment_changed),
        factory.start(unfiltered(), node_changed),
        factory.start(unfiltered().fields(UNFINISHED_PODS_SELECTOR), pod_changed),
        factory.start(unfiltered(), namespace_changed),
        factory.start(unfiltered(), service_changed),
        factory.start(unfiltered(), workload_changed::<ReplicationController>),
        factory.start(unfiltered(), workload_changed::<ReplicaSet>),
        factory.start(unfiltered(), workload_changed::<StatefulSet>),
        factory.start(unfiltered(), pvc_changed),
        factory.start(unfiltered(), pv_changed),
        factory.start(unfiltered(), storage_class_changed),
        factory.start(unfiltered(), move |core, update| csi_driver_changed(core, update, requires_drivers)),
        factory.start(unfiltered(), capacity_changed),
        factory.start(unfiltered(), resource_claim_changed),
        factory.start(unfiltered(), resource_slice_changed),
        factory.start(unfiltered(), device_class_changed),
    ];
    if shared.core.lock().has_pod_groups() {
        all.push(factory.start(unfiltered(), pod_group_changed));
    }
    if features.is_on(Gate::DRADeviceTaintRules) {
        all.push(factory.start_taint_rules());
    }
    Informers(all)
}

fn node_changed(core: &mut Core, update: InformerEvent<'_, Node>) {
    let report = update.new.and_then(|node| node.1.as_ref());
    if update.old.and_then(|node| node.1.as_ref()) != report {
        let (reports, name) = (&mut core.snapshot.csi.local_room, update.name());
        reports.remove(&name);
        reports.extend(report.map(|report| (name, report.clone())));
        core.volumes_changed(|_| (), now());
    }
    match update.new {
        Some(Node(node, _)) => core.node_changed(node, now()),
        None => core.node_deleted(&update.name(), now()),
    }
}

fn pod_changed(core: &mut Core, InformerEvent { old, new, .. }: InformerEvent<'_, Pod>) {
    let now = now();
    // With another UID, the pod was deleted and recreated with the same name while the watch was down.
    if let Some(Pod(old)) = old.filter(|old| new.is_none_or(|new| new.0.uid != old.0.uid)) {
        core.pod_deleted(old, now);
    }
    if let Some(Pod(new)) = new {
        core.pod_changed(new.clone(), now);
    }
}

fn namespace_changed(core: &mut Core, update: InformerEvent<'_, Namespace>) {
    match update.new {
        Some(Namespace(labels)) => core.namespace_changed(&update.name(), labels, now()),
        None => drop(core.snapshot.namespaces_mut().remove(&update.name())),
    }
}

fn service_changed(core: &mut Core, update: InformerEvent<'_, Service>) {
    match update.new {
        Some(Service(selector)) => core.snapshot.services.insert(update.key(), selector.clone()),
        None => core.snapshot.services.remove(&update.key()),
    };
}

fn workload_changed<K: k8s_openapi::Resource>(core: &mut Core, update: InformerEvent<'_, Workload<K>>) {
    let (namespace, name) = update.key();
    let id = (namespace, Owner { kind: K::KIND.into(), name });
    match update.new {
        Some(workload) => core.snapshot.workloads.insert(id, workload.0.clone()),
        None => core.snapshot.workloads.remove(&id),
    };
}

fn pdb_changed(core: &mut Core, update: InformerEvent<'_, DisruptionBudget>) {
    match update.new {
        Some(DisruptionBudget(budget)) => core.snapshot.budgets_mut().insert(update.key(), budget.clone()),
        None => core.snapshot.budgets_mut().remove(&update.key()),
    };
}

fn pvc_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<PersistentVolumeClaim>>) {
    core.claim_changed(update.key(), update.new.map(|new| new.0.clone()), now());
}

fn pv_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<PersistentVolume>>) {
    let apply = |storage: &mut Storage| match update.new {
        Some(Untrimmed(pv)) => drop(storage.volumes.insert(update.name(), pv.clone())),
        None => drop(storage.volumes.remove(&update.name())),
    };
    core.volumes_changed(apply, now());
}

fn csi_node_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<CSINode>>, requires_drivers: bool) {
    let (node, drivers) = (update.name(), update.new.map(|new| &new.0.spec.drivers));
    if requires_drivers {
        let names = drivers.map(|all| all.iter().map(|driver| driver.name.as_str().into()).collect());
        core.snapshot.csi.installed.remove(&node);
        core.snapshot.csi.installed.extend(names.map(|names| (node.clone(), names)));
    }
    let limit = |driver: &CSINodeDriver| {
        let count = driver.allocatable.as_ref()?.count?;
        Some((driver.name.as_str().into(), usize::try_from(count).ok()?))
    };
    let apply = |storage: &mut Storage| match drivers {
        Some(drivers) => drop(storage.limits.insert(node, drivers.iter().filter_map(limit).collect())),
        None => drop(storage.limits.remove(&node)),
    };
    core.volumes_changed(apply, now());
}

fn attachment_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<VolumeAttachment>>) {
    if let Some(spec) = update.new.map(|new| &new.0.spec) {
        let of_node = core.snapshot.storage.attachments.entry(spec.node_name.as_str().into()).or_default();
        of_node.insert(update.name(), spec.source.persistent_volume_name.as_deref().unwrap_or_default().into());
    } else if let Some(node) = update.old.map(|old| old.0.spec.node_name.as_str()) {
        let detach = |storage: &mut Storage| {
            let of_node = storage.attachments.entry(node.into()).or_default();
            of_node.remove(&update.name());
            if of_node.is_empty() {
                storage.attachments.remove(node);
            }
        };
        core.volumes_changed(detach, now());
    }
}

fn storage_class_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<StorageClass>>) {
    let apply = |storage: &mut Storage| match update.new {
        Some(Untrimmed(class)) => drop(storage.classes.insert(update.name(), class.clone())),
        None => drop(storage.classes.remove(&update.name())),
    };
    core.volumes_changed(apply, now());
}

fn resource_claim_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<ResourceClaim>>) {
    core.device_claim_changed(&update.key(), update.new.map(|new| new.0.clone()), now());
}

fn resource_slice_changed(
    core: &mut Core,
    InformerEvent { old, new, .. }: InformerEvent<'_, Untrimmed<ResourceSlice>>,
) {
    core.devices_changed(|devices| devices.set_slice(old.map(|old| &*old.0), new.map(|new| &new.0)), now());
}

fn taint_rule_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<DeviceTaintRule>>) {
    if update.old.map(|old| &old.0.spec) != update.new.map(|new| &new.0.spec) {
        let rule = update.new.map(|new| &*new.0);
        core.devices_changed(|devices| devices.set_taint_rule(&update.name(), rule), now());
    }
}

fn device_class_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<DeviceClass>>) {
    core.device_class_changed(&update.name(), update.new.map(|new| &*new.0), now());
}

fn csi_driver_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<CSIDriver>>, requires_drivers: bool) {
    let (name, spec) = (update.name(), update.new.map(|new| &new.0.spec));
    if requires_drivers {
        let is_required = spec.is_some_and(|spec| spec.prevent_pod_scheduling_if_missing == Some(true));
        core.snapshot.csi.required.remove(&name);
        core.snapshot.csi.required.extend(is_required.then(|| name.clone()));
    }
    let reports_capacity = spec.is_some_and(|spec| spec.storage_capacity == Some(true));
    let apply = |storage: &mut Storage| {
        storage.measured.remove(&name);
        storage.measured.extend(reports_capacity.then_some(name));
    };
    core.volumes_changed(apply, now());
}

fn capacity_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<CSIStorageCapacity>>) {
    if core.snapshot.csi.scores_capacity {
        core.snapshot.csi.set_capacity(update.key(), update.new.map(|new| &*new.0));
    }
    let apply = |storage: &mut Storage| match update.new {
        Some(Untrimmed(capacity)) => drop(storage.capacities.insert(update.key(), Capacity::new(capacity))),
        None => drop(storage.capacities.remove(&update.key())),
    };
    core.volumes_changed(apply, now());
}

fn pod_group_changed(core: &mut Core, update: InformerEvent<'_, Untrimmed<PodGroup>>) {
    core.group_changed(update.key(), update.new.map(|new| new.0.clone()), now());
}
