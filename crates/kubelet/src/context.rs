//! What every part of the kubelet shares.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;

use client::Informer;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use parking_lot::Mutex;

use crate::cgroups::Cgroups;
use crate::config::Settings;
use crate::events::Events;
use crate::images::Images;
use crate::node::own::Own;
use crate::objects::Objects;
use crate::plugins::Plugins;
use crate::records::Turns;
use crate::volumes::token::Tokens;

/// Everything a pod worker needs besides its pod; built once, passed as `Arc`.
pub struct Context {
    pub settings: Settings,
    pub cri: cri::Client,
    /// Absent when the kubelet runs static pods only.
    pub api: Option<kube::Client>,
    pub events: Events,
    pub metrics: crate::metrics::Metrics,
    pub cgroups: Cgroups,
    pub images: Images,
    pub objects: Objects,
    pub tokens: Tokens,
    pub services: Option<Informer<Service>>,
    pub machine: Machine,
    /// Which thresholds were crossed since when.
    pub pressure: Mutex<podsync::eviction::Watch>,
    /// Which images were used when.
    pub images_used: Mutex<podsync::image_gc::Ledger>,
    /// Of the node's processors.
    pub busy: crate::stats::Rate,
    pub node: Own,
    pub plugins: Plugins,
    pub turns: Turns,
    pub is_shutting_down: AtomicBool,
    pub processors: Option<crate::devices::cpus::Processors>,
}

/// Facts about the host, read once.
#[derive(Debug, Clone)]
pub struct Machine {
    pub ips: Vec<IpAddr>,
    pub capacity: BTreeMap<String, Quantity>,
    /// The capacity less what is reserved: what all pods together are held to.
    pub enforced: BTreeMap<String, Quantity>,
    /// What is left of that above the eviction thresholds.
    pub allocatable: BTreeMap<String, Quantity>,
    pub memory_bytes: i64,
}

impl Context {
    pub fn host_ips(&self) -> Vec<String> {
        let node = self.settings.has_cloud.then(|| self.node.get()).flatten();
        let told = node.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
        let told: Vec<String> = told.filter(|one| one.type_ == "InternalIP").map(|one| one.address.clone()).collect();
        if told.is_empty() {
            self.machine.ips.iter().map(IpAddr::to_string).collect()
        } else {
            podsync::status::one_per_family(&told)
        }
    }
}
