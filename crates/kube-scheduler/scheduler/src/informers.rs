//! The informers, and the handlers that pass their events to [`Core`](crate::core::Core). Handlers only lock and apply;
//! they never wait.

use std::sync::Arc;
use std::time::Duration;

use client::{Change, Informer};
use daemon::CancellationToken;
use features::{Features, Gate};
use k8s_openapi::api::storage::v1::CSINodeDriver;
use kube::api::ListParams;
use kube::runtime::watcher;
use kube::{Api, Resource};
use scheduling::pod::Owner;
use scheduling::storage::{Capacity, Storage};

use crate::objects::{
    CSIDriver, CSINode, CSIStorageCapacity, DeviceClass, DeviceTaintRule, DisruptionBudget, Namespace, Node,
    PersistentVolume, PersistentVolumeClaim, Pod, PodGroup, Reduced, ReplicaSet, ReplicationController, ResourceClaim,
    ResourceSlice, Service, StatefulSet, StorageClass, VolumeAttachment, Watched, Workload,
};
use crate::scheduler::{Shared, now};

/// The field selector that excludes finished pods, which use no resources.
pub(crate) const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";

/// Calls [`Informer::catch_up`]. The informer runs whether or not this is called.
type CatchUp = Box<dyn Fn(u64) -> futures::future::BoxFuture<'static, ()> + Send + Sync>;

/// The informers that must be synced before the first scheduling cycle.
pub struct Informers(Vec<CatchUp>);

impl Informers {
    pub async fn synced(&self) {
        self.catch_up(0).await;
    }

    pub async fn catch_up(&self, revision: u64) {
        futures::future::join_all(self.0.iter().map(|catch_up| catch_up(revision))).await;
    }
}

struct Starter<'a> {
    client: &'a kube::Client,
    shared: &'a Arc<Shared>,
    token: &'a CancellationToken,
}

impl Starter<'_> {
    fn start<T: Reduced>(
        &self,
        config: watcher::Config,
        apply: impl Fn(&Shared, &Change<Watched<T>>) + Send + Sync + 'static,
    ) -> CatchUp {
        let api = Api::all_with(self.client.clone(), &());
        let shared = self.shared.clone();
        let [added, updated, deleted] = shared.core.lock().metrics.changes(&<Watched<T> as kube::Resource>::kind(&()));
        let builder = Informer::builder(api, config).on_change(move |change| {
            let begun = std::time::Instant::now();
            apply(&shared, change);
            let handling = match change {
                Change::Added(_) => &added,
                Change::Updated { .. } => &updated,
                Change::Deleted(_) => &deleted,
            };
            handling.observe(begun.elapsed().as_secs_f64());
            shared.wake.notify_one();
        });
        let informer = builder.start(self.token.clone());
        Box::new(move |revision| {
            let informer = informer.clone();
            Box::pin(async move { informer.catch_up(revision).await })
        })
    }

    /// Watches DeviceTaintRules. Scheduling does not wait for them while the API server's gate is off.
    fn taint_rules(&self) -> CatchUp {
        let catch_up = self.start::<DeviceTaintRule>(watcher::Config::default(), taint_rule);
        let api = Api::<Watched<DeviceTaintRule>>::all_with(self.client.clone(), &());
        Box::new(move |revision| {
            let (caught_up, api) = (catch_up(revision), api.clone());
            Box::pin(async move {
                tokio::select! { biased; () = caught_up => {}, () = not_served(&api) => {} }
            })
        })
    }

    fn workloads<T: Workload>(&self) -> CatchUp {
        self.start::<T>(watcher::Config::default(), |shared, change| {
            let (namespace, name) = key(change);
            let id = (namespace, Owner { kind: T::KIND.into(), name });
            let workloads = &mut shared.core.lock().snapshot.workloads;
            match change {
                Change::Deleted(_) => drop(workloads.remove(&id)),
                Change::Added(new) | Change::Updated { new, .. } => {
                    workloads.insert(id, new.object.selector().clone());
                }
            }
        })
    }
}

/// Returns once a list is refused. With its gate off, an API server neither serves the kind nor grants access to it.
async fn not_served(api: &Api<Watched<DeviceTaintRule>>) {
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
    let starter = Starter { client, shared, token };
    let plain = watcher::Config::default;
    let mut all = vec![
        starter.start::<DisruptionBudget>(plain(), budget),
        starter.start::<CSINode>(plain(), move |shared, change| volume_limits(shared, change, requires_drivers)),
        starter.start::<VolumeAttachment>(plain(), attachment),
        starter.start::<Node>(plain(), node),
        starter.start::<Pod>(plain().fields(UNFINISHED), pod),
        starter.start::<Namespace>(plain(), namespace),
        starter.start::<Service>(plain(), service),
        starter.workloads::<ReplicationController>(),
        starter.workloads::<ReplicaSet>(),
        starter.workloads::<StatefulSet>(),
        starter.start::<PersistentVolumeClaim>(plain(), claim),
        starter.start::<PersistentVolume>(plain(), volume),
        starter.start::<StorageClass>(plain(), class),
        starter.start::<CSIDriver>(plain(), move |shared, change| driver(shared, change, requires_drivers)),
        starter.start::<CSIStorageCapacity>(plain(), capacity),
        starter.start::<ResourceClaim>(plain(), device_claim),
        starter.start::<ResourceSlice>(plain(), slice),
        starter.start::<DeviceClass>(plain(), device_class),
    ];
    if shared.core.lock().has_pod_groups() {
        all.push(starter.start::<PodGroup>(plain(), group));
    }
    if features.is_on(Gate::DRADeviceTaintRules) {
        all.push(starter.taint_rules());
    }
    Informers(all)
}

fn key<T: Reduced>(change: &Change<Watched<T>>) -> (Box<str>, Box<str>) {
    let meta = change.object().meta();
    let text = |field: &Option<String>| field.as_deref().unwrap_or_default().into();
    (text(&meta.namespace), text(&meta.name))
}

fn node(shared: &Shared, change: &Change<Watched<Node>>) {
    let mut core = shared.core.lock();
    let (old, new) = states(change);
    let room = new.and_then(|node| node.1.as_ref());
    if old.and_then(|node| node.1.as_ref()) != room {
        let (reports, name) = (&mut core.snapshot.csi.local_room, key(change).1);
        reports.remove(&name);
        reports.extend(room.map(|room| (name, room.clone())));
        core.volumes_changed(|_| (), now());
    }
    match change {
        Change::Deleted(old) => core.node_deleted(&old.object.0.name, now()),
        Change::Added(new) | Change::Updated { new, .. } => core.node_changed(&new.object.0, now()),
    }
}

fn pod(shared: &Shared, change: &Change<Watched<Pod>>) {
    let now = now();
    let mut core = shared.core.lock();
    match change {
        Change::Added(new) => core.pod_changed(new.object.0.clone(), now),
        Change::Deleted(old) => core.pod_deleted(&old.object.0, now),
        Change::Updated { old, new } => {
            // The pod was deleted and recreated with the same name while the watch was down.
            if old.object.0.uid != new.object.0.uid {
                core.pod_deleted(&old.object.0, now);
            }
            core.pod_changed(new.object.0.clone(), now);
        }
    }
}

fn namespace(shared: &Shared, change: &Change<Watched<Namespace>>) {
    let (_, name) = key(change);
    let mut core = shared.core.lock();
    match change {
        Change::Deleted(_) => drop(core.snapshot.namespaces_mut().remove(&name)),
        Change::Added(new) | Change::Updated { new, .. } => {
            core.namespace_changed(&name, &new.object.0, now());
        }
    }
}

fn service(shared: &Shared, change: &Change<Watched<Service>>) {
    let services = &mut shared.core.lock().snapshot.services;
    match change {
        Change::Deleted(_) => drop(services.remove(&key(change))),
        Change::Added(new) | Change::Updated { new, .. } => drop(services.insert(key(change), new.object.0.clone())),
    }
}

fn budget(shared: &Shared, change: &Change<Watched<DisruptionBudget>>) {
    let mut core = shared.core.lock();
    let budgets = core.snapshot.budgets_mut();
    match change {
        Change::Deleted(_) => drop(budgets.remove(&key(change))),
        Change::Added(new) | Change::Updated { new, .. } => drop(budgets.insert(key(change), new.object.0.clone())),
    }
}

fn claim(shared: &Shared, change: &Change<Watched<PersistentVolumeClaim>>) {
    let claim = match change {
        Change::Deleted(_) => None,
        Change::Added(new) | Change::Updated { new, .. } => Some(new.object.0.clone()),
    };
    shared.core.lock().claim_changed(key(change), claim, now());
}

fn volume(shared: &Shared, change: &Change<Watched<PersistentVolume>>) {
    let (_, name) = key(change);
    let apply = |storage: &mut Storage| match change {
        Change::Deleted(_) => drop(storage.volumes.remove(&name)),
        Change::Added(new) | Change::Updated { new, .. } => drop(storage.volumes.insert(name, new.object.0.clone())),
    };
    shared.core.lock().volumes_changed(apply, now());
}

fn volume_limits(shared: &Shared, change: &Change<Watched<CSINode>>, requires_drivers: bool) {
    let (_, node) = key(change);
    if requires_drivers {
        let installed = &mut shared.core.lock().snapshot.csi.installed;
        let names = |new: &CSINode| new.0.spec.drivers.iter().map(|driver| driver.name.as_str().into()).collect();
        installed.remove(&node);
        installed.extend(states(change).1.map(|new| (node.clone(), names(new))));
    }
    let apply = |storage: &mut Storage| match change {
        Change::Deleted(_) => drop(storage.limits.remove(&node)),
        Change::Added(new) | Change::Updated { new, .. } => {
            let limit = |driver: &CSINodeDriver| {
                let count = driver.allocatable.as_ref()?.count?;
                Some((driver.name.as_str().into(), usize::try_from(count).ok()?))
            };
            storage.limits.insert(node, new.object.0.spec.drivers.iter().filter_map(limit).collect());
        }
    };
    shared.core.lock().volumes_changed(apply, now());
}

fn attachment(shared: &Shared, change: &Change<Watched<VolumeAttachment>>) {
    let ((_, name), (old, new)) = (key(change), states(change));
    let mut core = shared.core.lock();
    if let Some(spec) = new.map(|new| &new.0.spec) {
        let of_node = core.snapshot.storage.attachments.entry(spec.node_name.as_str().into()).or_default();
        of_node.insert(name, spec.source.persistent_volume_name.as_deref().unwrap_or_default().into());
    } else if let Some(node) = old.map(|old| old.0.spec.node_name.as_str()) {
        let detach = |storage: &mut Storage| {
            let of_node = storage.attachments.entry(node.into()).or_default();
            of_node.remove(&name);
            if of_node.is_empty() {
                storage.attachments.remove(node);
            }
        };
        core.volumes_changed(detach, now());
    }
}

fn class(shared: &Shared, change: &Change<Watched<StorageClass>>) {
    let (_, name) = key(change);
    let apply = |storage: &mut Storage| match change {
        Change::Deleted(_) => drop(storage.classes.remove(&name)),
        Change::Added(new) | Change::Updated { new, .. } => drop(storage.classes.insert(name, new.object.0.clone())),
    };
    shared.core.lock().volumes_changed(apply, now());
}

/// Returns the reduced object before and after a change.
fn states<T>(change: &Change<Watched<T>>) -> (Option<&T>, Option<&T>) {
    match change {
        Change::Added(new) => (None, Some(&new.object)),
        Change::Updated { old, new } => (Some(&old.object), Some(&new.object)),
        Change::Deleted(old) => (Some(&old.object), None),
    }
}

fn device_claim(shared: &Shared, change: &Change<Watched<ResourceClaim>>) {
    shared.core.lock().device_claim_changed(&key(change), states(change).1.map(|new| new.0.clone()), now());
}

fn slice(shared: &Shared, change: &Change<Watched<ResourceSlice>>) {
    let (old, new) = states(change);
    let (old, new) = (old.map(|old| &*old.0), new.map(|new| &new.0));
    shared.core.lock().devices_changed(|devices| devices.set_slice(old, new), now());
}

fn taint_rule(shared: &Shared, change: &Change<Watched<DeviceTaintRule>>) {
    let (old, new) = states(change);
    if old.map(|old| &old.0.spec) != new.map(|new| &new.0.spec) {
        let rule = new.map(|new| &*new.0);
        shared.core.lock().devices_changed(|devices| devices.set_taint_rule(&key(change).1, rule), now());
    }
}

fn device_class(shared: &Shared, change: &Change<Watched<DeviceClass>>) {
    let class = states(change).1.map(|new| &*new.0);
    shared.core.lock().device_class_changed(&key(change).1, class, now());
}

fn driver(shared: &Shared, change: &Change<Watched<CSIDriver>>, requires_drivers: bool) {
    let (_, name) = key(change);
    if requires_drivers {
        let required = &mut shared.core.lock().snapshot.csi.required;
        let prevents = states(change).1.is_some_and(|new| new.0.spec.prevent_pod_scheduling_if_missing == Some(true));
        required.remove(&name);
        required.extend(prevents.then(|| name.clone()));
    }
    let measures = states(change).1.is_some_and(|new| new.0.spec.storage_capacity == Some(true));
    let apply = |storage: &mut Storage| {
        storage.measured.remove(&name);
        storage.measured.extend(measures.then_some(name));
    };
    shared.core.lock().volumes_changed(apply, now());
}

fn capacity(shared: &Shared, change: &Change<Watched<CSIStorageCapacity>>) {
    let apply = |storage: &mut Storage| match states(change).1 {
        Some(new) => drop(storage.capacities.insert(key(change), Capacity::new(&new.0))),
        None => drop(storage.capacities.remove(&key(change))),
    };
    let mut core = shared.core.lock();
    if core.snapshot.csi.scores_capacity {
        core.snapshot.csi.set_capacity(key(change), states(change).1.map(|new| &*new.0));
    }
    core.volumes_changed(apply, now());
}

fn group(shared: &Shared, change: &Change<Watched<PodGroup>>) {
    shared.core.lock().group_changed(key(change), states(change).1.map(|new| new.0.clone()), now());
}
