//! The state behind the rules. It receives objects as they change, and renders only the affected Services.
//!
//! Invariant: `rules` is what the kernel holds once every result of [`Model::sync`] was applied. A caller that failed
//! to apply one, or finds that the kernel's tables were changed, must call [`Model::full_sync`].

use std::collections::{BTreeMap, BTreeSet, HashMap};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::base::{FlushCanaries, canaries};
use crate::config::{Config, Mode};
use crate::conntrack::{StaleFlow, StaleFlowFilter, UdpPort, stale_flows};
use crate::endpoint::{Endpoint, SliceEndpoints, SliceKey, endpoints_of, merge, service_of};
use crate::iptables::Iptables;
use crate::names::ServiceKey;
use crate::nftables::Nftables;
use crate::observed::ObservedChains;
use crate::rules::RuleSet;
use crate::service::{ServicePort, ports_of};
use crate::sync::SyncCommands;
use crate::topology::{CategorizedEndpoints, ResolvedPort, categorize};

/// A check for flushed rules that does not read all of them.
#[derive(Debug)]
pub enum FlushCheck {
    Iptables(FlushCanaries),
    /// Input for `nft --check`.
    Nftables(String),
}

/// A `healthCheckNodePort`, and the number of local endpoints that it reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthCheckPort {
    pub port: u16,
    pub local_endpoints: usize,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    pub service_ports: usize,
    pub endpoints: usize,
    /// Service ports of a `Local` policy without endpoints on this node.
    pub no_local_internal: usize,
    pub no_local_external: usize,
}

pub struct Model {
    config: Config,
    services: HashMap<ServiceKey, Box<[ServicePort]>>,
    /// The endpoints of each slice, by its Service and its own name.
    slices: BTreeMap<(ServiceKey, String), SliceEndpoints>,
    service_of_slice: HashMap<SliceKey, ServiceKey>,
    dirty: BTreeSet<ServiceKey>,
    rendered: HashMap<ServiceKey, RenderedService>,
    health_checks: BTreeMap<ServiceKey, HealthCheckPort>,
    /// The sum over `rendered`.
    stats: Stats,
    rules: Rules,
}

enum Rules {
    Iptables(Iptables),
    Nftables(Nftables),
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct RenderedService {
    udp: Vec<UdpPort>,
    stats: Stats,
}

impl Model {
    pub fn new(config: Config) -> Self {
        Self {
            services: HashMap::new(),
            slices: BTreeMap::new(),
            service_of_slice: HashMap::new(),
            dirty: BTreeSet::new(),
            rendered: HashMap::new(),
            health_checks: BTreeMap::new(),
            stats: Stats::default(),
            rules: match config.mode {
                Mode::Iptables => Rules::Iptables(Iptables::default()),
                Mode::Nftables => Rules::Nftables(Nftables::default()),
            },
            config,
        }
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Replaces the configuration, after which the caller must run a full sync. The node name must not change, because
    /// the parsed endpoints depend on it.
    pub fn set_config(&mut self, config: Config) {
        assert_eq!(config.node_name, self.config.node_name, "a node does not change its name");
        assert_eq!(config.family, self.config.family, "a model is for one family");
        assert_eq!(config.mode, self.config.mode, "a model is for one mode");
        self.config = config;
        self.dirty.extend(self.services.keys().cloned());
    }

    pub fn apply_service(&mut self, service: &Service) {
        let key = ServiceKey::of(service);
        let ports = ports_of(service, self.config.family);
        if ports.is_empty() {
            self.delete_service(&key);
        } else if self.services.get(&key) != Some(&ports) {
            self.services.insert(key.clone(), ports);
            self.dirty.insert(key);
        }
    }

    pub fn delete_service(&mut self, key: &ServiceKey) {
        if self.services.remove(key).is_some() {
            self.dirty.insert(key.clone());
        }
    }

    pub fn apply_slice(&mut self, slice: &EndpointSlice) {
        let key = SliceKey::of(slice);
        let endpoints = endpoints_of(slice, self.config.family, &self.config.node_name);
        let Some(service) = service_of(slice).filter(|_| !endpoints.is_empty()) else {
            return self.delete_slice(&key);
        };
        let position = (service.clone(), key.name.clone());
        if self.slices.get(&position) == Some(&endpoints) {
            return;
        }
        self.delete_slice(&key);
        self.slices.insert(position, endpoints);
        self.service_of_slice.insert(key, service.clone());
        self.dirty.insert(service);
    }

    pub fn delete_slice(&mut self, key: &SliceKey) {
        let Some(service) = self.service_of_slice.remove(key) else { return };
        self.slices.remove(&(service.clone(), key.name.clone()));
        self.dirty.insert(service);
    }

    /// Returns whether any Service has changed since the last sync.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Writes only what changed since the last sync. The first one must be a [`Model::full_sync`].
    pub fn sync(&mut self) -> SyncCommands {
        let stale_flows = self.render_dirty_services();
        match &mut self.rules {
            Rules::Iptables(rules) => {
                SyncCommands { prepare: None, restore: rules.partial_sync(&self.config), stale_flows }
            }
            Rules::Nftables(rules) => SyncCommands { stale_flows, ..rules.partial_sync(&self.config) },
        }
    }

    /// Writes all rules, and removes the `observed` chains that are obsolete.
    ///
    /// It reports only flows to endpoints that are known to be gone, because a port that is new to the model may have
    /// valid flows. [`Model::flow_filter`] finds the rest.
    pub fn full_sync(&mut self, observed: &ObservedChains) -> SyncCommands {
        let mut stale_flows = self.render_dirty_services();
        stale_flows.retain(|flow| flow.endpoint.is_some());
        match &mut self.rules {
            Rules::Iptables(rules) => {
                SyncCommands { prepare: None, restore: Some(rules.full_sync(&self.config, observed)), stale_flows }
            }
            Rules::Nftables(rules) => {
                SyncCommands { stale_flows, ..rules.full_sync(&self.config, &observed.nft_chains) }
            }
        }
    }

    /// Returns a filter for stale conntrack entries, from the rules of the last sync and the flows that syncs have
    /// reported (`reported`) since the last cleanup.
    pub fn flow_filter(&self, reported: BTreeSet<StaleFlow>) -> StaleFlowFilter {
        let ports = self.rendered.values().flat_map(|rendered| &rendered.udp);
        StaleFlowFilter::new(ports, self.config.node_ips.clone(), reported)
    }

    /// Returns the check for flushed rules, for the rules of the last sync.
    pub fn flush_check(&self) -> FlushCheck {
        match &self.rules {
            Rules::Iptables(iptables) => FlushCheck::Iptables(canaries(&self.config, &iptables.rules)),
            Rules::Nftables(nftables) => FlushCheck::Nftables(nftables.flush_check(&self.config)),
        }
    }

    /// The chains of the iptables mode.
    pub fn rules(&self) -> Option<&RuleSet> {
        match &self.rules {
            Rules::Iptables(iptables) => Some(&iptables.rules),
            Rules::Nftables(_) => None,
        }
    }

    /// The Services that want a health check server on their `healthCheckNodePort`.
    pub fn health_check_ports(&self) -> impl Iterator<Item = (&ServiceKey, &HealthCheckPort)> {
        self.health_checks.iter()
    }

    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Renders the dirty Services into `rules`.
    fn render_dirty_services(&mut self) -> Vec<StaleFlow> {
        let is_large = self.needs_compact_layout();
        if let Rules::Iptables(rules) = &mut self.rules
            && rules.set_compact(is_large, &self.config)
        {
            self.dirty.extend(self.services.keys().cloned());
        }
        let mut stale = BTreeSet::new();
        for key in std::mem::take(&mut self.dirty) {
            let new = self.render_service(&key);
            let old = self.rendered.remove(&key).unwrap_or_default();
            stale_flows(&old.udp, &new.udp, &mut stale);
            self.stats.replace(&old.stats, &new.stats);
            if self.services.contains_key(&key) {
                self.rendered.insert(key, new);
            }
        }
        stale.into_iter().collect()
    }

    fn needs_compact_layout(&self) -> bool {
        let endpoints = self.slices.values().flatten().flat_map(|(_, endpoints)| endpoints).map(drop);
        self.services.values().flatten().map(drop).chain(endpoints).nth(self.config.compact_above).is_some()
    }

    fn render_service(&mut self, key: &ServiceKey) -> RenderedService {
        let ports = self.services.get(key).map_or(&[][..], |ports| ports);
        let endpoints: Vec<_> = ports.iter().map(|port| self.endpoints(port)).collect();
        let mut rendered = RenderedService::default();
        let ready_here = endpoints.iter().flatten().filter(|it| it.local && it.ready).map(|it| it.address.ip());
        let mut resolved = Vec::new();
        self.health_checks.remove(key);
        for (service, endpoints) in ports.iter().zip(&endpoints) {
            let used = categorize(endpoints, service, &self.config.node_name, self.config.zone.as_deref());
            let health_check_node_port = if resolved.is_empty() { service.health_check_node_port } else { 0 };
            rendered.udp.extend(UdpPort::of(service, endpoints));
            rendered.stats.count(service, &used, endpoints);
            if health_check_node_port != 0 {
                let local: BTreeSet<_> = ready_here.clone().collect();
                let check = HealthCheckPort { port: health_check_node_port, local_endpoints: local.len() };
                self.health_checks.insert(key.clone(), check);
            }
            resolved.push(ResolvedPort { service, used, health_check_node_port });
        }
        match &mut self.rules {
            Rules::Iptables(rules) => rules.replace_service(key, &resolved, &self.config),
            Rules::Nftables(rules) => rules.replace_service(key, &resolved, &self.config),
        }
        rendered
    }

    fn endpoints(&self, port: &ServicePort) -> Vec<Endpoint> {
        let (service, key) = (&port.name.service, (port.name.port.clone(), port.protocol));
        let slices = self.slices.range((service.clone(), String::new())..).take_while(|((of, _), _)| of == service);
        let ports = slices.flat_map(|(_, ports)| ports).filter(|(of, _)| *of == key);
        merge(ports.flat_map(|(_, endpoints)| endpoints))
    }
}

impl Stats {
    /// Replaces one term of this sum.
    fn replace(&mut self, old: &Self, new: &Self) {
        self.service_ports = self.service_ports + new.service_ports - old.service_ports;
        self.endpoints = self.endpoints + new.endpoints - old.endpoints;
        self.no_local_internal = self.no_local_internal + new.no_local_internal - old.no_local_internal;
        self.no_local_external = self.no_local_external + new.no_local_external - old.no_local_external;
    }

    fn count(&mut self, port: &ServicePort, used: &CategorizedEndpoints<'_>, endpoints: &[Endpoint]) {
        let unserved = used.any && used.local.is_empty();
        self.service_ports += 1;
        self.endpoints += endpoints.len();
        self.no_local_internal += usize::from(port.internal_local && unserved);
        self.no_local_external += usize::from(port.external_local && unserved);
    }
}
