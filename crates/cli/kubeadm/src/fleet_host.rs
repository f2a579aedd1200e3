//! Connects `kubeadm fleet` to this host's configuration and credentials.

use std::collections::BTreeMap;
use std::net::IpAddr;

use host_setup::rest::Api;

use crate::config::Host;
use crate::doctor;
use crate::shared::Shared;

impl fleet::Host for Host {
    fn node_name(&self) -> &str {
        self.name()
    }

    fn control_plane_address(&self) -> Option<IpAddr> {
        self.is_control_plane.then(|| self.address().ip())
    }

    fn connect(&self) -> anyhow::Result<Api> {
        self.api()
    }

    fn control_planes(&self, api: &Api) -> anyhow::Result<BTreeMap<String, IpAddr>> {
        Ok(Shared::fetch(api)?.servers.into_iter().map(|(name, server)| (name, server.ip())).collect())
    }

    fn check_store(&self) -> anyhow::Result<()> {
        if self.has_store() { doctor::store(self).map(drop) } else { Ok(()) }
    }

    fn for_move(&self) -> &dyn version_move::Host {
        self
    }
}
