//! `change-address`: moves a worker, or the only control-plane node, to other IP addresses.

use std::net::IpAddr;

use clap::Args;
use host_setup::system::{retry, systemctl};

use crate::address_change::{AddressRecord, Request};
use crate::cluster_state::ClusterState;
use crate::config::{Host, Timeouts};
use crate::daemons::{self, CERTS_UNIT};
use crate::plan::Plan;
use crate::step::Step;
use crate::{address_change, firewall, paths, release, virtual_ip};

#[derive(Debug, Args)]
pub struct ChangeAddress {
    /// IP addresses to pin, at most one per IP family [default: pin none, and detect those that the host has lost]
    #[arg(long, value_delimiter = ',')]
    node_ip: Vec<IpAddr>,
    /// Print the steps without running them
    #[arg(long)]
    dry_run: bool,
    /// Change only a worker's detected addresses, and do not wait; the kube-certs unit runs this before it starts
    #[arg(long, hide = true, conflicts_with_all = ["node_ip", "dry_run"])]
    automatic: bool,
}

impl ChangeAddress {
    pub fn run(self) -> anyhow::Result<()> {
        let host = Host::current()?;
        if self.automatic {
            // kube-certs reports a failure, and must start anyway.
            apply_detected_addresses(&host).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
            return Ok(());
        }
        let (moves, new) = address_change::plan_address_change(&host, Request::Command(&self.node_ip))?;
        // A control-plane node may have to complete an interrupted change.
        let is_alone = new.is_control_plane && ClusterState::cached()?.servers.keys().eq([new.name()]);
        let (restarts, would) = (is_alone || !moves.is_empty(), if self.dry_run { "would " } else { "" });
        let running = release::current()?;
        virtual_ip::check_subnet(&new).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
        Plan::default().then("stop", restarts.then(|| Step::Stop(vec![CERTS_UNIT]))).run(&host, self.dry_run)?;
        let change = if moves.is_empty() { "keep the node address".into() } else { format!("change {moves}") };
        println!("[address] {would}{change}, {}", if self.node_ip.is_empty() { "not pinned" } else { "pinned" });
        if !self.dry_run {
            address_change::write_addresses(&new, &moves, self.node_ip)?;
        }
        if restarts {
            Plan::default().then("certs", is_alone.then_some(Step::Certificates(None))).run(&new, self.dry_run)?;
            Plan::switch_release(&new, &running, &daemons::names(&new), false).run(&new, self.dry_run)?;
        }
        if is_alone && !self.dry_run {
            retry(Timeouts::default().api_call.unsigned_abs(), || address_change::publish_address(&new))?;
            println!("\nThe API is at {}. Update any copies of admin.conf.", new.public_endpoint());
            println!("On each worker, run: kubeadm recover worker {}", new.address());
        }
        Ok(())
    }
}

fn apply_detected_addresses(host: &Host) -> anyhow::Result<()> {
    let record = AddressRecord::load(paths::ADDRESSES)?;
    let (moves, new) = address_change::plan_address_change(host, Request::Automatic(record.as_ref()))?;
    let Some(record) = record.filter(|_| !moves.is_empty()) else { return Ok(()) };
    println!("changing the node address from {moves}");
    // Update the firewall first, because nothing is retried once the new address is written.
    firewall::update(&firewall::required_traffic(&new)).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
    address_change::write_addresses(&new, &moves, record.pinned)?;
    let units = Vec::from_iter(daemons::names(&new).into_iter().filter(|unit| *unit != CERTS_UNIT));
    systemctl("try-restart --no-block", &units).map(drop)
}
