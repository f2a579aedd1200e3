//! Connects the crates `version-move` and `fleet` to this host's configuration, credentials and units.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use host_setup::rest::Api;
use version_move::DaemonSettings;

use crate::cluster_state::ClusterState;
use crate::config::{ConfigCommand, Host, Servers};
use crate::plan::Plan;
use crate::step::Step;
use crate::{daemons, doctor, user_files};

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

    fn await_healthy(&self) -> anyhow::Result<()> {
        let steps = self.is_control_plane.then_some(Step::AwaitApi).into_iter().chain([Step::AwaitNode]);
        Plan::default().then("check", steps).run(self, false)
    }

    fn check_named_files(&self, config: &str, programs: &Path) -> anyhow::Result<()> {
        let mut new = self.clone();
        new.load_config_text(config, ConfigCommand::Init)?;
        user_files::check_named_files(&new, programs)
    }

    fn shared_files(&self, config: &str) -> anyhow::Result<BTreeSet<PathBuf>> {
        let mut new = self.clone();
        new.load_config_text(config, ConfigCommand::Init)?;
        let cluster_wide = daemons::of(&new).filter(|daemon| daemon.name != "kubelet");
        Ok(cluster_wide.flat_map(|daemon| user_files::shared_files(&new, daemon.extra_args(&new))).collect())
    }
}
