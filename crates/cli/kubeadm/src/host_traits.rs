//! Connects the crates `version-move` and `fleet` to this host's configuration, credentials and units.

use std::net::SocketAddr;

use host_setup::rest::Api;
use version_move::DaemonSettings;

use crate::cluster_state::ClusterState;
use crate::config::{Host, Servers};
use crate::plan::Plan;
use crate::step::Step;
use crate::{daemons, doctor};

impl version_move::Host for Host {
    fn node_name(&self) -> &str {
        self.name()
    }

    fn api_server(&self) -> Option<SocketAddr> {
        self.is_control_plane.then(|| self.address())
    }

    fn connect(&self, server: Option<SocketAddr>) -> anyhow::Result<Api> {
        server.map_or_else(|| self.api(), |server| self.api_at(server))
    }

    fn api_servers(&self, api: &Api) -> anyhow::Result<Servers> {
        Ok(ClusterState::fetch(api)?.servers)
    }

    fn settings(&self) -> DaemonSettings {
        daemons::version_sensitive_settings(self)
    }

    fn restart(&self, daemons: &[&'static str]) -> anyhow::Result<()> {
        Plan::default().restart(daemons).then("restart", [Step::AwaitNode]).run(self, false)
    }
}

impl fleet::Host for Host {
    fn check_store(&self) -> anyhow::Result<()> {
        if self.has_store() { doctor::check_store(self).map(drop) } else { Ok(()) }
    }
}
