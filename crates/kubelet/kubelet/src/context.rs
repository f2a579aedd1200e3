//! Owns the long-lived state of the kubelet, and provides each part to the layers that ask for it.

use std::net::IpAddr;
use std::sync::atomic::AtomicBool;

use client::Informer;
use k8s_openapi::api::core::v1::Service;
use kubelet_common::deps::{
    HasApi, HasCri, HasEvents, HasHostIps, HasLocks, HasMachine, HasMetrics, HasNode, HasObjects, HasPressure,
    HasSettings, HasShutdown,
};
use kubelet_common::events::Events;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_common::machine::Machine;
use kubelet_common::metrics::Metrics;
use kubelet_common::node_cache::NodeCache;
use kubelet_common::object_cache::ObjectCache;
use kubelet_common::provide;
use kubelet_config::settings::Settings;
use kubelet_devices::cpu_manager::{CpuManager, HasCpuManager};
use kubelet_devices::plugins::{HasPlugins, Plugins};
use kubelet_node::image_gc::HasImageUsage;
use kubelet_pods::container::services::HasServices;
use kubelet_runtime::cgroups::{Cgroups, HasCgroups};
use kubelet_runtime::images::{HasImages, Images};
use kubelet_server::stats::{CpuRate, HasCpuRate};
use kubelet_volumes::token::{HasTokens, Tokens};
use parking_lot::Mutex;

/// The state that startup creates. Layers see it only through their own dependency traits.
pub struct Context {
    pub settings: Settings,
    pub cri: cri::Client,
    /// `None` in standalone mode, in which the kubelet runs only static pods.
    pub api: Option<kube::Client>,
    pub events: Events,
    pub metrics: Metrics,
    pub cgroups: Cgroups,
    pub images: Images,
    pub objects: ObjectCache,
    pub tokens: Tokens,
    pub services: Option<Informer<Service>>,
    pub machine: Machine,
    pub pressure: Mutex<podsync::eviction::ThresholdState>,
    pub images_used: Mutex<podsync::image_gc::ImageRecords>,
    /// The node's CPU usage.
    pub cpu_rate: CpuRate,
    pub node: NodeCache,
    pub plugins: Plugins,
    pub locks: KeyedMutex,
    pub is_shutting_down: AtomicBool,
    pub cpu_manager: Option<CpuManager>,
}

impl Context {
    fn host_ips(&self) -> Vec<String> {
        let node = self.settings.has_cloud.then(|| self.node.get()).flatten();
        let addresses = node.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
        let of_type = |wanted: &'static str| addresses.clone().filter(move |one| one.type_ == wanted);
        let addresses =
            Vec::from_iter(of_type("InternalIP").chain(of_type("ExternalIP")).map(|one| one.address.clone()));
        if addresses.is_empty() {
            self.machine.ips.iter().map(IpAddr::to_string).collect()
        } else {
            podsync::status::one_per_family(&addresses)
        }
    }
}

provide! {
    Context, self;
    HasSettings::settings -> &Settings = &self.settings;
    HasCri::cri -> &cri::Client = &self.cri;
    HasApi::api -> Option<&kube::Client> = self.api.as_ref();
    HasEvents::events -> &Events = &self.events;
    HasMetrics::metrics -> &Metrics = &self.metrics;
    HasObjects::objects -> &ObjectCache = &self.objects;
    HasMachine::machine -> &Machine = &self.machine;
    HasNode::node -> &NodeCache = &self.node;
    HasLocks::locks -> &KeyedMutex = &self.locks;
    HasHostIps::host_ips -> Vec<String> = Context::host_ips(self);
    HasPressure::pressure -> &Mutex<podsync::eviction::ThresholdState> = &self.pressure;
    HasShutdown::is_shutting_down -> &AtomicBool = &self.is_shutting_down;
    HasCgroups::cgroups -> &Cgroups = &self.cgroups;
    HasImages::images -> &Images = &self.images;
    HasPlugins::plugins -> &Plugins = &self.plugins;
    HasCpuManager::cpu_manager -> Option<&CpuManager> = self.cpu_manager.as_ref();
    HasTokens::tokens -> &Tokens = &self.tokens;
    HasServices::services -> Option<&Informer<Service>> = self.services.as_ref();
    HasImageUsage::images_used -> &Mutex<podsync::image_gc::ImageRecords> = &self.images_used;
    HasCpuRate::cpu_rate -> &CpuRate = &self.cpu_rate;
}
