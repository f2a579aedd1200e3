//! `recover`: one subcommand for each disaster. Each can be run again after an interruption.

mod leases;
pub(crate) mod quorum;
mod quota;
mod worker;

use anyhow::ensure;
use clap::Subcommand;

use crate::backup::copies;
use crate::config::Host;

#[derive(Debug, Subcommand)]
pub enum Recover {
    /// Continue with this node as the only control-plane node, after the store has lost its quorum for good
    Quorum(quorum::Quorum),
    /// Compact a store that is over its quota, and clear its NOSPACE alarm
    Quota(quota::Quota),
    /// Make an empty store take the place of a lost separate Lease store
    Leases(leases::Leases),
    /// Restore the volumes of a lost node on other nodes, from their newest copies, and release its pods
    Node(host_volumes::RecoverNode),
    /// Reconnect this worker to its cluster after a restore at another address
    Worker(worker::Worker),
}

impl Recover {
    pub fn run(self) -> anyhow::Result<()> {
        ensure!(nix::unistd::geteuid().is_root(), "only root can recover a cluster");
        match self {
            Self::Quorum(args) => args.run(&store_host()?),
            Self::Quota(args) => args.run(&store_host()?),
            Self::Leases(args) => args.run(&Host::control_plane()?),
            Self::Node(args) => args.run(&Host::control_plane()?.api()?, &copies::host_config()?),
            Self::Worker(args) => args.run(Host::current()?),
        }
    }
}

fn store_host() -> anyhow::Result<Host> {
    let host = Host::control_plane()?;
    ensure!(host.has_store(), "this cluster uses external etcd: recover it with etcd's tools");
    Ok(host)
}
