//! Registers the node and keeps its status current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::recorder::Type;
use cri::v1::{
    ListImagesRequest, NetworkConfig, RuntimeConfig, StatusRequest, UpdateRuntimeConfigRequest, VersionRequest,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeSpec, NodeStatus, Taint};
use kube::api::{Api, Patch, PatchParams, PostParams};
use kubelet_common::checkpoint::BOOT_ID;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasEvents, HasMachine, HasNode, HasShutdown};
use kubelet_devices::plugins::HasPlugins;
use kubelet_runtime::conditions::not_ready_reasons;
use kubelet_volumes::csi;
use serde_json::json;

use crate::csi_node::{self, Drivers};
use crate::pressure::{self, PressureDeps};
use crate::status::{self, ObservedState};
use crate::{cni_plugins, host_addresses};

dependencies! {
    /// Dependencies of node registration and status updates.
    pub trait RegistrarDeps: PressureDeps + HasEvents + HasMachine + HasNode + HasPlugins + HasShutdown {}
}

const CONTROLLER_ATTACH_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
const PROVIDED_IP_ANNOTATION: &str = "alpha.kubernetes.io/provided-node-ip";
const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const RETRY: Duration = Duration::from_secs(1);
/// How often the status is synced while the node is not Ready.
const NOT_READY_INTERVAL: Duration = Duration::from_millis(500);

/// How long the runtime may be unresponsive before it is reported as down, as upstream. Until then its last observed
/// state is reported, since its containers keep running.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(30);

/// The node is registered only once. A deleted Node is not recreated, because it would lose its cordon, its taints and
/// possibly its pod CIDR.
enum Registration {
    New,
    Registered,
    Deleted,
}

pub struct Registrar {
    deps: Arc<dyn RegistrarDeps>,
    api: Api<Node>,
    /// The CSI drivers that were last published, with the UID of the Node at that time.
    published_drivers: Option<(Option<String>, Drivers)>,
    sent_pod_cidr: Option<String>,
    last_reported: Option<Instant>,
    registration: Registration,
    /// The UID of the Node whose labels have been reconciled.
    reconciled_uid: Option<String>,
    was_ready: bool,
    was_cordoned: bool,
    /// The time and result of the last successful observation of the runtime.
    last_observed: Option<(Instant, ObservedState)>,
    cni_plugins: cni_plugins::PluginVersionCache,
}

/// Returns whether the Node has its OS and architecture labels. They are restored if removed, because most system
/// workloads select on them.
fn has_platform_labels(node: &Node) -> bool {
    let labels = node.metadata.labels.as_ref();
    labels.is_some_and(|all| all.contains_key("kubernetes.io/os") && all.contains_key("kubernetes.io/arch"))
}

impl Registrar {
    pub fn new(deps: Arc<dyn RegistrarDeps>, client: kube::Client) -> Registrar {
        Registrar {
            deps,
            api: Api::all(client),
            published_drivers: None,
            sent_pod_cidr: None,
            last_reported: None,
            registration: Registration::New,
            reconciled_uid: None,
            was_ready: false,
            was_cordoned: false,
            last_observed: None,
            cni_plugins: cni_plugins::PluginVersionCache::default(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let pause = match self.sync().await {
                Ok(()) if self.was_ready => self.deps.settings().config.node_status_update_frequency,
                Ok(()) => NOT_READY_INTERVAL,
                Err(error) => {
                    tracing::warn!(%error, "failed to register node or update node status");
                    client::backoff::jitter(RETRY)
                }
            };
            tokio::select! { () = tokio::time::sleep(pause) => {}, () = self.deps.node().status_sync_requested() => {} }
        }
    }

    async fn sync(&mut self) -> kube::Result<()> {
        let name = self.deps.settings().node_name.clone();
        let Some(node) = self.get_or_register(&name).await? else { return Ok(()) };
        self.registration = Registration::Registered;
        self.reconciled_uid.clone_from(&node.metadata.uid);
        // If the runtime hangs, it gets the pod CIDR at the next sync.
        let _ = tokio::time::timeout(RUNTIME_TIMEOUT / 6, self.send_pod_cidr(&node)).await;
        let mut observed = self.observe_with_timeout().await;
        if self.deps.is_shutting_down().load(std::sync::atomic::Ordering::Relaxed) {
            observed.not_ready.push("node is shutting down".to_owned());
        }
        let port = self.deps.settings().config.port;
        let mut new = status::build(self.deps.machine(), &name, port, Some(&node), &observed, Timestamp::now());
        let has_addresses = node.status.iter().flat_map(|status| &status.addresses).any(|all| !all.is_empty());
        new.addresses.take_if(|_| self.deps.settings().has_cloud && has_addresses);
        let ready = observed.runtime_version.is_some() && observed.not_ready.is_empty();
        let old = node.status.clone().unwrap_or_default();
        let due = self
            .last_reported
            .is_none_or(|at| at.elapsed() >= self.deps.settings().config.node_status_report_frequency);
        let mut current = node;
        let removed = status::removed_resources(&old, &new);
        if due || !removed.is_empty() || differs_from(&old, &new) {
            current = Arc::new(self.patch_status(&name, &new, &removed).await?);
            self.deps.node().update(current.clone());
            self.last_reported = Some(Instant::now());
            status::condition_events(&old, &new).into_iter().for_each(|reason| self.record_event(&name, reason));
            self.report_reboot(&name, &old);
        }
        self.report_schedulable(&name, &current);
        self.was_ready = ready;
        self.publish_drivers(&current).await?;
        if let Some(patch) = host_addresses::assigned().ok().and_then(|all| host_addresses::patch(&current, &all)) {
            self.deps.node().update(self.api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await?.into());
        }
        Ok(())
    }

    async fn get_or_register(&mut self, name: &str) -> kube::Result<Option<Arc<Node>>> {
        let fetched = match self.deps.node().get() {
            Some(node) if node.metadata.uid != self.reconciled_uid || !has_platform_labels(&node) => {
                return Ok(Some(self.reconcile(Node::clone(&node)).await?.into()));
            }
            Some(node) => return Ok(Some(node)),
            None => self.api.get_opt(name).await?,
        };
        let node = Arc::new(match (fetched, &self.registration) {
            (Some(node), _) => self.reconcile(node).await?,
            (None, Registration::New) if self.deps.settings().config.register_node => self.create().await?,
            (None, Registration::Registered) => {
                tracing::error!(node = name, "Node object was deleted; restart the kubelet to register it again");
                self.registration = Registration::Deleted;
                return Ok(None);
            }
            (None, _) => return Ok(None),
        });
        self.deps.node().update(node.clone());
        Ok(Some(node))
    }

    async fn publish_drivers(&mut self, node: &Node) -> kube::Result<()> {
        let drivers = self.deps.plugins().csi.all().into_iter().map(|(name, driver)| (name, driver.info.clone()));
        let now = (node.metadata.uid.clone(), drivers.collect());
        if self.published_drivers.as_ref() != Some(&now) {
            self.published_drivers = None;
            csi_node::publish(&self.api.clone().into_client(), node, &now.1).await?;
            self.published_drivers = Some(now);
        }
        Ok(())
    }

    fn record_event(&self, name: &str, reason: &str) {
        let text = format!("Node {name} status is now: {reason}");
        self.deps.events().record_for_node(name, Type::Normal, reason, &text);
    }

    fn report_reboot(&self, name: &str, old: &NodeStatus) {
        let boot = BOOT_ID.trim();
        if old.node_info.as_ref().is_some_and(|info| !info.boot_id.is_empty() && info.boot_id != boot) {
            let message = format!("Node {name} has been rebooted, boot id: {boot}");
            self.deps.events().record_for_node(name, Type::Warning, "Rebooted", &message);
        }
    }

    fn report_schedulable(&mut self, name: &str, node: &Node) {
        let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or_default();
        if std::mem::replace(&mut self.was_cordoned, cordoned) != cordoned {
            self.record_event(name, if cordoned { "NodeNotSchedulable" } else { "NodeSchedulable" });
        }
    }

    async fn patch_status(&self, name: &str, status: &NodeStatus, removed: &[&str]) -> kube::Result<Node> {
        let mut patch = status::patch(status);
        for resource in removed {
            patch["status"]["allocatable"][resource] = serde_json::Value::Null;
        }
        let patch = Patch::Strategic(patch);
        let written = self.api.patch_status(name, &PatchParams::default(), &patch).await;
        // The cache can hold a deleted Node, if the response to an earlier write arrived after the watch event of its
        // deletion.
        if matches!(&written, Err(kube::Error::Api(refusal)) if refusal.code == 404) {
            self.deps.node().clear();
        }
        written
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = BTreeMap::new();
        for prefix in ["kubernetes.io", "beta.kubernetes.io"] {
            labels.insert(format!("{prefix}/os"), "linux".into());
            labels.insert(format!("{prefix}/arch"), daemon::architecture().into());
        }
        labels.insert("kubernetes.io/hostname".into(), self.deps.settings().node_name.clone());
        labels
    }

    fn annotations(&self) -> BTreeMap<String, String> {
        let is_provided =
            self.deps.settings().has_cloud && self.deps.settings().node_ips.iter().any(|ip| !ip.is_unspecified());
        let provided = Vec::from_iter(self.deps.machine().ips.iter().map(ToString::to_string)).join(",");
        [(CONTROLLER_ATTACH_ANNOTATION.to_owned(), "true".to_owned())]
            .into_iter()
            .chain(is_provided.then(|| (PROVIDED_IP_ANNOTATION.to_owned(), provided)))
            .collect()
    }

    fn taints(&self) -> Vec<Taint> {
        let uninitialized = Taint {
            key: UNINITIALIZED_TAINT.into(),
            value: Some("true".into()),
            effect: "NoSchedule".into(),
            time_added: None,
        };
        let given = &self.deps.settings().taints;
        let needs_taint = self.deps.settings().has_cloud && given.iter().all(|taint| taint.key != UNINITIALIZED_TAINT);
        given.iter().cloned().chain(needs_taint.then_some(uninitialized)).collect()
    }

    async fn create(&self) -> kube::Result<Node> {
        let mut node = Node::default();
        node.metadata.name = Some(self.deps.settings().node_name.clone());
        node.metadata.labels =
            Some(self.labels().into_iter().chain(self.deps.settings().node_labels.clone()).collect());
        node.metadata.annotations = Some(self.annotations());
        node.spec = Some(NodeSpec {
            taints: Some(self.taints()).filter(|t| !t.is_empty()),
            provider_id: self.deps.settings().config.provider_id.clone(),
            ..NodeSpec::default()
        });
        let observed = self.observe().await;
        let settings = self.deps.settings();
        let now = Timestamp::now();
        node.status =
            Some(status::build(self.deps.machine(), &settings.node_name, settings.config.port, None, &observed, now));
        let node = self.api.create(&PostParams::default(), &node).await?;
        tracing::info!(node = settings.node_name, "node registered");
        Ok(node)
    }

    /// Updates the kubelet's labels and annotations on an existing Node. `--node-labels` apply only at registration,
    /// since an administrator may have changed them.
    async fn reconcile(&self, node: Node) -> kube::Result<Node> {
        let (mut labels, annotations) = (self.labels(), self.annotations());
        labels.retain(|key, _| !self.deps.settings().node_labels.contains_key(key));
        let has = |old: &Option<BTreeMap<String, String>>, (key, value)| {
            old.as_ref().and_then(|old| old.get::<String>(key)) == Some(value)
        };
        if labels.iter().all(|one| has(&node.metadata.labels, one))
            && annotations.iter().all(|one| has(&node.metadata.annotations, one))
        {
            return Ok(node);
        }
        let patch = Patch::Merge(json!({"metadata": {"labels": labels, "annotations": annotations}}));
        self.api.patch(&self.deps.settings().node_name, &PatchParams::default(), &patch).await
    }

    /// Sends the pod CIDR to the runtime, which needs it if it writes its own CNI configuration.
    async fn send_pod_cidr(&mut self, node: &Node) {
        let Some(cidr) = node.spec.as_ref().and_then(|s| s.pod_cidrs.clone()).map(|all| all.join(",")) else { return };
        if self.sent_pod_cidr.as_ref() == Some(&cidr) {
            return;
        }
        let network_config = Some(NetworkConfig { pod_cidr: cidr.clone() });
        let request = UpdateRuntimeConfigRequest { runtime_config: Some(RuntimeConfig { network_config }) };
        match self.deps.cri().update_runtime_config(request).await {
            Ok(_) => self.sent_pod_cidr = Some(cidr),
            Err(error) => tracing::warn!(%error, cidr, "failed to update pod CIDR in the container runtime"),
        }
    }

    async fn observe_with_timeout(&mut self) -> ObservedState {
        // Without a timeout, a hung runtime would delay the status update, and the node would keep looking healthy.
        let observed =
            tokio::time::timeout(RUNTIME_TIMEOUT / 2, self.observe()).await.unwrap_or_else(|_| ObservedState {
                pressures: self.last_observed.as_ref().map(|(_, last)| last.pressures.clone()).unwrap_or_default(),
                ..self.observe_plugins()
            });
        if observed.runtime_version.is_some() {
            self.last_observed = Some((Instant::now(), observed.clone()));
            return observed;
        }
        match &self.last_observed {
            Some((at, last)) if at.elapsed() < RUNTIME_TIMEOUT => ObservedState {
                runtime_version: last.runtime_version.clone(),
                not_ready: last.not_ready.clone(),
                images: last.images.clone(),
                ..observed
            },
            _ => observed,
        }
    }

    fn observe_plugins(&self) -> ObservedState {
        let volumes_in_use = csi::names_in_use(self.deps.settings()).into_iter().collect();
        ObservedState { devices: self.deps.plugins().devices.counts(), volumes_in_use, ..ObservedState::default() }
    }

    async fn observe(&self) -> ObservedState {
        let mut observed =
            ObservedState { pressures: pressure::observe(&*self.deps).await.0, ..self.observe_plugins() };
        let Ok(version) = self.deps.cri().version(VersionRequest { version: "v1".into() }).await else {
            return observed;
        };
        observed.runtime_version = Some(format!("{}://{}", version.runtime_name, version.runtime_version));
        match self.deps.cri().status(StatusRequest { verbose: true }).await {
            Ok(answer) => {
                observed.not_ready = answer.status.map(|s| not_ready_reasons(&s.conditions)).unwrap_or_default();
                if let Some(config) = answer.info.get("cniconfig") {
                    observed.not_ready.extend(self.cni_plugins.find_network_problem(config).await);
                }
                (observed.handlers, observed.features) = (answer.runtime_handlers, answer.features);
            }
            Err(error) => observed.not_ready.push(format!("container runtime status check failed: {error}")),
        }
        observed.not_ready.extend(self.deps.cgroups().setup_error().await);
        let images = self.deps.cri().list_images(ListImagesRequest::default()).await;
        observed.images = images.map(|list| list.images).unwrap_or_default();
        observed.images.sort_by(|a, b| (b.size, &a.id).cmp(&(a.size, &b.id)));
        let max_images = self.deps.settings().config.node_status_max_images;
        observed.images.truncate(usize::try_from(max_images).unwrap_or(usize::MAX));
        observed
    }
}

/// Compares only the fields that the kubelet reports. The stored status also has those of other controllers.
fn differs_from(old: &NodeStatus, new: &NodeStatus) -> bool {
    let mut base = new.clone();
    let own = new.conditions.iter().flatten();
    let stored = own.filter_map(|own| old.conditions.iter().flatten().find(|stored| stored.type_ == own.type_));
    base.conditions = Some(stored.cloned().collect());
    base.addresses = base.addresses.and(Some(old.addresses.clone().unwrap_or_default()));
    for (base, old) in [(&mut base.capacity, &old.capacity), (&mut base.allocatable, &old.allocatable)] {
        for (name, amount) in base.iter_mut().flatten() {
            // Quantities are compared by value, because the API server normalizes them: 1000 becomes 1k.
            let known = podsync::quantity::get(old.as_ref(), name).map(podsync::quantity::milli);
            if known != Some(podsync::quantity::milli(amount)) {
                return true;
            }
        }
    }
    base.volumes_in_use = Some(old.volumes_in_use.clone().unwrap_or_default());
    base.images = Some(old.images.clone().unwrap_or_default());
    base.node_info.clone_from(&old.node_info);
    status::differs(&base, new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_conditions_and_their_order_are_ignored() {
        let with = |types: &[&str]| -> NodeStatus {
            let all = Vec::from_iter(types.iter().map(|kind| json!({"type": kind, "status": "True"})));
            serde_json::from_value(json!({"conditions": all, "images": [], "volumesInUse": []})).expect("a status")
        };
        assert!(!differs_from(&with(&["Other", "Ready", "PIDPressure"]), &with(&["PIDPressure", "Ready"])));
        assert!(differs_from(&with(&["Other"]), &with(&["Ready"])));
    }
}
