//! The watched kinds. Each object is reduced on receipt to what scheduling needs: a ReplicaSet to its selector, and a
//! pod to its [`PodInfo`].

use std::borrow::Cow;
use std::fmt::Debug;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use api::workloads;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1 as resource;
use k8s_openapi::api::storage::v1 as storage;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::core::{ClusterResourceScope, NamespaceResourceScope};
use local_volumes::limited::Report;
use parking_lot::Mutex;
use scheduling::labels::Labels;
use scheduling::selector::Selector;
use scheduling::snapshot::Budget;
use scheduling::{NodeInfo, PodInfo};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// A kind's API resource, and its reduction to the data that is kept.
pub trait Reduced: Clone + Debug + Send + Sync + 'static {
    type Scope;
    type Source: DeserializeOwned;
    const GROUP: &'static str;
    const VERSION: &'static str = "v1";
    const KIND: &'static str;
    const PLURAL: &'static str;

    fn reduce(source: Self::Source) -> (ObjectMeta, Self);
}

/// A reduced object, with its name, namespace and resourceVersion.
#[derive(Clone, Debug)]
pub struct Watched<T> {
    metadata: ObjectMeta,
    pub object: T,
}

impl<'de, T: Reduced> Deserialize<'de> for Watched<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (metadata, object) = T::reduce(client::skip_fields::decode(deserializer, unread)?);
        let metadata = ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            resource_version: metadata.resource_version,
            ..ObjectMeta::default()
        };
        Ok(Watched { metadata, object })
    }
}

impl<T: Reduced> kube::Resource for Watched<T> {
    type DynamicType = ();
    type Scope = T::Scope;

    fn kind(_: &()) -> Cow<'_, str> {
        T::KIND.into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        T::GROUP.into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        T::VERSION.into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        T::PLURAL.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Returns the large fields of a type that no plugin reads. Extenders get whole objects from the API server.
fn unread(of: &str) -> &'static [&'static str] {
    match of {
        "ObjectMeta" => &["managedFields"],
        "Container" => &["args", "command", "env", "livenessProbe", "readinessProbe", "startupProbe", "volumeMounts"],
        "ContainerStatus" => &["lastState", "state", "volumeMounts"],
        "Volume" => &["configMap", "downwardAPI", "projected", "secret"],
        "NodeStatus" => &["addresses", "nodeInfo"],
        _ => &[],
    }
}

#[derive(Clone, Debug)]
pub struct Pod(pub Arc<PodInfo>);

impl Reduced for Pod {
    type Scope = NamespaceResourceScope;
    type Source = core::Pod;
    const GROUP: &'static str = "";
    const KIND: &'static str = "Pod";
    const PLURAL: &'static str = "pods";

    fn reduce(pod: core::Pod) -> (ObjectMeta, Self) {
        let mut info = PodInfo::new(&pod);
        info.labels = shared(info.labels);
        (pod.metadata, Pod(Arc::new(info)))
    }
}

/// Returns the equal labels of a recently received pod, if any, so that replicas hold one copy.
fn shared(labels: Labels) -> Labels {
    const SLOTS: usize = 2048;
    /// Bounds the memory that the labels of deleted pods can keep.
    const MAX_LABELS: usize = 32;
    static RECENT: Mutex<[Option<Labels>; SLOTS]> = Mutex::new([const { None }; SLOTS]);
    if labels.iter().count() > MAX_LABELS {
        return labels;
    }
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&labels);
    match &mut RECENT.lock()[hash as usize % SLOTS] {
        Some(recent) if *recent == labels => recent.clone(),
        slot => slot.insert(labels).clone(),
    }
}

/// A Node, and its room for limited volumes.
#[derive(Clone, Debug)]
pub struct Node(pub Arc<NodeInfo>, pub Option<Report>);

impl Reduced for Node {
    type Scope = ClusterResourceScope;
    type Source = core::Node;
    const GROUP: &'static str = "";
    const KIND: &'static str = "Node";
    const PLURAL: &'static str = "nodes";

    fn reduce(node: core::Node) -> (ObjectMeta, Self) {
        let info = Arc::new(NodeInfo::new(&node));
        let room = Report::of(&node.metadata);
        (node.metadata, Node(info, room))
    }
}

#[derive(Clone, Debug)]
pub struct Namespace(pub Labels);

#[derive(Deserialize)]
pub struct OnlyMetadata {
    metadata: ObjectMeta,
}

impl Reduced for Namespace {
    type Scope = ClusterResourceScope;
    type Source = OnlyMetadata;
    const GROUP: &'static str = "";
    const KIND: &'static str = "Namespace";
    const PLURAL: &'static str = "namespaces";

    fn reduce(source: OnlyMetadata) -> (ObjectMeta, Self) {
        let labels = Labels::from(source.metadata.labels.as_ref());
        (source.metadata, Namespace(labels))
    }
}

/// The metadata and pod selector of a workload or Service.
#[derive(Deserialize)]
pub struct WithSelector<S> {
    metadata: ObjectMeta,
    #[serde(default = "none")]
    spec: Option<SelectorSpec<S>>,
}

#[derive(Deserialize)]
struct SelectorSpec<S> {
    #[serde(default = "none")]
    selector: Option<S>,
}

fn none<T>() -> Option<T> {
    None
}

type LabelMap = std::collections::BTreeMap<String, String>;

#[derive(Clone, Debug)]
pub struct Service(pub Labels);

impl Reduced for Service {
    type Scope = NamespaceResourceScope;
    type Source = WithSelector<LabelMap>;
    const GROUP: &'static str = "";
    const KIND: &'static str = "Service";
    const PLURAL: &'static str = "services";

    fn reduce(source: Self::Source) -> (ObjectMeta, Self) {
        let labels = Labels::from(source.spec.and_then(|s| s.selector).as_ref());
        (source.metadata, Service(labels))
    }
}

/// A kind that owns pods and selects them.
pub trait Workload: Reduced {
    fn selector(&self) -> &Selector;
}

macro_rules! workload {
    ($name:ident, $group:literal, $plural:literal, $selector:ty, $read:expr) => {
        #[derive(Clone, Debug)]
        pub struct $name(Selector);

        impl Reduced for $name {
            type Scope = NamespaceResourceScope;
            type Source = WithSelector<$selector>;
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($name);
            const PLURAL: &'static str = $plural;

            fn reduce(source: Self::Source) -> (ObjectMeta, Self) {
                let read: fn(Option<$selector>) -> Selector = $read;
                (source.metadata, $name(read(source.spec.and_then(|s| s.selector))))
            }
        }

        impl Workload for $name {
            fn selector(&self) -> &Selector {
                &self.0
            }
        }
    };
}

fn of_map(selector: Option<LabelMap>) -> Selector {
    let pairs = selector.iter().flatten().map(|(k, v)| (k.as_str(), v.as_str()));
    Selector::equal_to(pairs)
}

fn of_label_selector(selector: Option<LabelSelector>) -> Selector {
    Selector::new(selector.as_ref())
}

workload!(ReplicationController, "", "replicationcontrollers", LabelMap, of_map);
workload!(ReplicaSet, "apps", "replicasets", LabelSelector, of_label_selector);
workload!(StatefulSet, "apps", "statefulsets", LabelSelector, of_label_selector);

#[derive(Clone, Debug)]
pub struct DisruptionBudget(pub Budget);

impl Reduced for DisruptionBudget {
    type Scope = NamespaceResourceScope;
    type Source = PodDisruptionBudget;
    const GROUP: &'static str = "policy";
    const KIND: &'static str = "PodDisruptionBudget";
    const PLURAL: &'static str = "poddisruptionbudgets";

    fn reduce(source: PodDisruptionBudget) -> (ObjectMeta, Self) {
        let budget = Budget::new(&source);
        (source.metadata, DisruptionBudget(budget))
    }
}

#[derive(Clone, Debug)]
pub struct PodGroup(pub Arc<workloads::PodGroup>);

impl Reduced for PodGroup {
    type Scope = NamespaceResourceScope;
    type Source = workloads::PodGroup;
    const GROUP: &'static str = "scheduling.k8s.io";
    const VERSION: &'static str = "v1alpha2";
    const KIND: &'static str = "PodGroup";
    const PLURAL: &'static str = "podgroups";

    fn reduce(source: Self::Source) -> (ObjectMeta, Self) {
        (source.metadata.clone(), PodGroup(Arc::new(source)))
    }
}

macro_rules! whole {
    ($name:ident, $scope:ty, $source:ty, $group:literal, $plural:literal) => {
        #[derive(Clone, Debug)]
        pub struct $name(pub Arc<$source>);

        impl Reduced for $name {
            type Scope = $scope;
            type Source = $source;
            const GROUP: &'static str = $group;
            const KIND: &'static str = stringify!($name);
            const PLURAL: &'static str = $plural;

            fn reduce(source: $source) -> (ObjectMeta, Self) {
                (source.metadata.clone(), $name(Arc::new(source)))
            }
        }
    };
}

whole!(PersistentVolumeClaim, NamespaceResourceScope, core::PersistentVolumeClaim, "", "persistentvolumeclaims");
whole!(PersistentVolume, ClusterResourceScope, core::PersistentVolume, "", "persistentvolumes");
whole!(CSINode, ClusterResourceScope, storage::CSINode, "storage.k8s.io", "csinodes");
whole!(VolumeAttachment, ClusterResourceScope, storage::VolumeAttachment, "storage.k8s.io", "volumeattachments");
whole!(CSIDriver, ClusterResourceScope, storage::CSIDriver, "storage.k8s.io", "csidrivers");
whole!(
    CSIStorageCapacity,
    NamespaceResourceScope,
    storage::CSIStorageCapacity,
    "storage.k8s.io",
    "csistoragecapacities"
);
whole!(StorageClass, ClusterResourceScope, storage::StorageClass, "storage.k8s.io", "storageclasses");
whole!(ResourceClaim, NamespaceResourceScope, resource::ResourceClaim, "resource.k8s.io", "resourceclaims");
whole!(ResourceSlice, ClusterResourceScope, resource::ResourceSlice, "resource.k8s.io", "resourceslices");
whole!(
    DeviceTaintRule,
    ClusterResourceScope,
    k8s_openapi::api::resource::v1::DeviceTaintRule,
    "resource.k8s.io",
    "devicetaintrules"
);
whole!(DeviceClass, ClusterResourceScope, resource::DeviceClass, "resource.k8s.io", "deviceclasses");

#[cfg(test)]
mod tests {
    use super::*;
    use kube::Resource;
    use serde_json::json;

    #[test]
    fn a_workload_is_its_selector() {
        let set: Watched<ReplicaSet> = serde_json::from_value(json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web", "namespace": "default", "annotations": {"big": "one"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": {"spec": {}}},
        }))
        .expect("a ReplicaSet");
        assert_eq!(set.meta().name.as_deref(), Some("web"));
        assert!(set.meta().annotations.is_none());
        assert!(set.object.selector().matches(&Labels::from([("app", "web")])));
        assert!(!set.object.selector().matches(&Labels::from([("app", "db")])));
    }

    #[test]
    fn replicas_share_their_labels() {
        let pods = ["shop", "shop", "blog"].map(|app| {
            serde_json::from_value::<Watched<Pod>>(json!({"metadata": {"labels": {"app": app}}})).expect("a pod")
        });
        let apps = pods.each_ref().map(|pod| pod.object.0.labels.get("app").expect("labelled"));
        assert_eq!(apps, ["shop", "shop", "blog"]);
        assert!(std::ptr::eq(apps[0], apps[1]));
    }

    #[test]
    fn a_service_without_selector_has_none() {
        let service: Watched<Service> =
            serde_json::from_value(json!({"metadata": {"name": "kubernetes"}, "spec": {"ports": []}}))
                .expect("a Service");
        assert!(service.object.0.is_empty());
    }
}
