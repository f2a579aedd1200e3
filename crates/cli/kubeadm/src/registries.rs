//! Connects `kubeadm registries` to this host's configuration and credentials.

use host_setup::registries::command::Node;
use host_setup::rest::Api;

use crate::config::Host;

/// Reads the host's configuration only when a command needs it, so that `--dry-run` works anywhere.
pub struct ThisNode;

impl Node for ThisNode {
    fn connect(&self, as_admin: bool) -> anyhow::Result<Api> {
        if as_admin { Host::control_plane()?.api() } else { Host::current()?.api() }
    }

    fn name_and_socket(&self) -> anyhow::Result<(String, String)> {
        Host::current().map(|host| (host.name().to_owned(), host.local.node_registration.cri_socket))
    }
}
