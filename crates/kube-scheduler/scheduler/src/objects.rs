//! The watched kinds. Each object is reduced on receipt to what scheduling needs: a ReplicaSet to its selector, and a
//! pod to its [`PodInfo`].

use std::borrow::Cow;
use std::fmt::Debug;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::marker::PhantomData;
use std::sync::Arc;

use k8s_openapi::Metadata;
use k8s_openapi::Resource as _;
use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use local_volumes::limited::Report;
use parking_lot::Mutex;
use scheduling::labels::Labels;
use scheduling::selector::Selector;
use scheduling::snapshot::PdbInfo;
use scheduling::{NodeInfo, PodInfo};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

/// The part of an API object that the scheduler keeps.
pub trait Reduced: Clone + Debug + Send + Sync + 'static {
    /// The API type, which names the resource to watch.
    type Kind: k8s_openapi::Resource;
    /// The type that the response is decoded into.
    type Source: DeserializeOwned;

    fn from_api_object(source: Self::Source) -> (ObjectMeta, Self);
}

/// A reduced object, with its name, namespace and resourceVersion.
#[derive(Clone, Debug)]
pub struct WatchedObject<T> {
    metadata: ObjectMeta,
    pub object: T,
}

impl<'de, T: Reduced> Deserialize<'de> for WatchedObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (metadata, object) = T::from_api_object(client::skip_fields::decode(deserializer, unused_fields)?);
        let metadata = ObjectMeta {
            name: metadata.name,
            namespace: metadata.namespace,
            resource_version: metadata.resource_version,
            ..ObjectMeta::default()
        };
        Ok(WatchedObject { metadata, object })
    }
}

impl<T: Reduced> kube::Resource for WatchedObject<T> {
    type DynamicType = ();
    type Scope = <T::Kind as k8s_openapi::Resource>::Scope;

    fn kind(_: &()) -> Cow<'_, str> {
        T::Kind::KIND.into()
    }

    fn group(_: &()) -> Cow<'_, str> {
        T::Kind::GROUP.into()
    }

    fn version(_: &()) -> Cow<'_, str> {
        T::Kind::VERSION.into()
    }

    fn plural(_: &()) -> Cow<'_, str> {
        T::Kind::URL_PATH_SEGMENT.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Returns the large fields of a type that no plugin reads. Extenders get whole objects from the API server.
fn unused_fields(of: &str) -> &'static [&'static str] {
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
    type Kind = core::Pod;
    type Source = core::Pod;

    fn from_api_object(pod: core::Pod) -> (ObjectMeta, Self) {
        let mut info = PodInfo::new(&pod);
        info.labels = intern_labels(info.labels);
        (pod.metadata, Pod(Arc::new(info)))
    }
}

/// Returns the equal labels of a recently received pod, if any, so that replicas hold one copy.
fn intern_labels(labels: Labels) -> Labels {
    const CACHE_SLOTS: usize = 2048;
    /// Bounds the memory that the labels of deleted pods can keep.
    const MAX_LABELS: usize = 32;
    static RECENT_LABELS: Mutex<[Option<Labels>; CACHE_SLOTS]> = Mutex::new([const { None }; CACHE_SLOTS]);
    if labels.iter().count() > MAX_LABELS {
        return labels;
    }
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&labels);
    match &mut RECENT_LABELS.lock()[hash as usize % CACHE_SLOTS] {
        Some(recent) if *recent == labels => recent.clone(),
        slot => slot.insert(labels).clone(),
    }
}

/// A Node, and the free space that it reports for size-limited local volumes.
#[derive(Clone, Debug)]
pub struct Node(pub Arc<NodeInfo>, pub Option<Report>);

impl Reduced for Node {
    type Kind = core::Node;
    type Source = core::Node;

    fn from_api_object(node: core::Node) -> (ObjectMeta, Self) {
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
    type Kind = core::Namespace;
    type Source = OnlyMetadata;

    fn from_api_object(source: OnlyMetadata) -> (ObjectMeta, Self) {
        let labels = Labels::from(source.metadata.labels.as_ref());
        (source.metadata, Namespace(labels))
    }
}

/// The metadata and pod selector of a workload or Service.
#[derive(Deserialize)]
pub struct WithSelector<S> {
    metadata: ObjectMeta,
    spec: Option<SelectorSpec<S>>,
}

#[derive(Deserialize)]
struct SelectorSpec<S> {
    selector: Option<S>,
}

type LabelMap = std::collections::BTreeMap<String, String>;

#[derive(Clone, Debug)]
pub struct Service(pub Labels);

impl Reduced for Service {
    type Kind = core::Service;
    type Source = WithSelector<LabelMap>;

    fn from_api_object(source: Self::Source) -> (ObjectMeta, Self) {
        let labels = Labels::from(source.spec.and_then(|s| s.selector).as_ref());
        (source.metadata, Service(labels))
    }
}

/// The pod selector of a ReplicaSet, StatefulSet or ReplicationController.
#[derive(Clone, Debug)]
pub struct Workload<K>(pub Selector, PhantomData<K>);

/// Implements the reduction for a workload kind whose `spec.selector` has the type `$selector`.
macro_rules! workload {
    ($kind:ty, $selector:ty, $parse:expr) => {
        impl Reduced for Workload<$kind> {
            type Kind = $kind;
            type Source = WithSelector<$selector>;

            fn from_api_object(source: Self::Source) -> (ObjectMeta, Self) {
                let selector = source.spec.and_then(|spec| spec.selector);
                (source.metadata, Workload($parse(selector.as_ref()), PhantomData))
            }
        }
    };
}

fn equality_selector(labels: Option<&LabelMap>) -> Selector {
    Selector::equal_to(labels.into_iter().flatten().map(|(k, v)| (k.as_str(), v.as_str())))
}

workload!(core::ReplicationController, LabelMap, equality_selector);
workload!(apps::ReplicaSet, LabelSelector, Selector::new);
workload!(apps::StatefulSet, LabelSelector, Selector::new);

#[derive(Clone, Debug)]
pub(crate) struct DisruptionBudget(pub PdbInfo);

impl Reduced for DisruptionBudget {
    type Kind = PodDisruptionBudget;
    type Source = PodDisruptionBudget;

    fn from_api_object(source: PodDisruptionBudget) -> (ObjectMeta, Self) {
        let budget = PdbInfo::new(&source);
        (source.metadata, DisruptionBudget(budget))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Untrimmed<K>(pub Arc<K>);

impl<K: Metadata<Ty = ObjectMeta> + DeserializeOwned + Clone + Debug + Send + Sync + 'static> Reduced for Untrimmed<K> {
    type Kind = K;
    type Source = K;

    fn from_api_object(source: K) -> (ObjectMeta, Self) {
        (source.metadata().clone(), Untrimmed(Arc::new(source)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::Resource;
    use serde_json::json;

    #[test]
    fn a_workload_is_its_selector() {
        let set: WatchedObject<Workload<apps::ReplicaSet>> = serde_json::from_value(json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web", "namespace": "default", "annotations": {"big": "one"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": {"spec": {}}},
        }))
        .expect("a ReplicaSet");
        assert_eq!(set.meta().name.as_deref(), Some("web"));
        assert!(set.meta().annotations.is_none());
        assert!(set.object.0.matches(&Labels::from([("app", "web")])));
        assert!(!set.object.0.matches(&Labels::from([("app", "db")])));
    }

    #[test]
    fn replicas_share_their_labels() {
        let pods = ["shop", "shop", "blog"].map(|app| {
            serde_json::from_value::<WatchedObject<Pod>>(json!({"metadata": {"labels": {"app": app}}})).expect("a pod")
        });
        let apps = pods.each_ref().map(|pod| pod.object.0.labels.get("app").expect("labelled"));
        assert_eq!(apps, ["shop", "shop", "blog"]);
        assert!(std::ptr::eq(apps[0], apps[1]));
    }

    #[test]
    fn a_service_without_selector_has_none() {
        let service: WatchedObject<Service> =
            serde_json::from_value(json!({"metadata": {"name": "kubernetes"}, "spec": {"ports": []}}))
                .expect("a Service");
        assert!(service.object.0.is_empty());
    }
}
