//! `kube-controller-manager`: runs the pure controllers of the `controllers` crate.
//!
//! This crate has their IO: one informer per kind, work queues, the executor that turns plans into requests, and leader
//! election. It also has the controllers that need discovery or other APIs, such as the garbage collector.

pub mod authorities;
mod autoscaler;
pub mod controllers;
mod discovery;
mod discovery_loop;
mod executor;
mod expectations;
pub mod flags;
mod garbage;
mod gauges;
mod index;
mod indexes;
mod informers;
mod label_index;
pub mod manager;
mod names;
mod namespace;
mod object_counts;
mod ownership;
mod repeated_updates;
mod request;
mod samples;
mod scale;
pub mod signer;
mod storage_migration;
#[cfg(test)]
mod testing;
mod work;

use std::sync::Arc;

use clap::CommandFactory as _;
use client::connect::connect_with_master;
use client::leader::{self, Election};
use daemon::CancellationToken;
use daemon::health::Health;

use crate::flags::{Args, Flags};
use crate::manager::Manager;

const NAME: &str = "kube-controller-manager";
/// The namespace of the controllers' ServiceAccounts.
const KUBE_SYSTEM: &str = "kube-system";

/// Runs until the token is cancelled. After losing the Lease, it discards its state and becomes a standby again.
pub async fn run(args: Args, token: CancellationToken) -> anyhow::Result<()> {
    let limit = args.controller_shutdown_timeout;
    let shutdown_timeout = async {
        token.cancelled().await;
        tokio::time::sleep(limit).await;
    };
    tokio::select! {
        result = Box::pin(run_controllers(args, token.clone())) => result,
        () = shutdown_timeout, if !limit.is_zero() => anyhow::bail!("controllers did not stop within {limit:?}"),
    }
}

/// Validates the flags, and the keys and certificates that the controllers use.
///
/// # Errors
/// Returns the error with which [`run`] would refuse them.
pub fn validate(args: Args) -> anyhow::Result<()> {
    validated_flags(args).map(drop)
}

fn validated_flags(mut args: Args) -> anyhow::Result<Flags> {
    args.serving.inherit_in_cluster(&args.kubeconfig);
    args.candidacy.fit_defaults(
        args.leader_elect_lease_duration,
        &mut args.leader_elect_renew_deadline,
        &mut args.leader_elect_retry_period,
    );
    Flags::check(args, &controllers::names())
}

async fn run_controllers(args: Args, token: CancellationToken) -> anyhow::Result<()> {
    let flags = validated_flags(args)?;
    let trusted = client::in_cluster::kubeconfig_or_in_cluster(&flags.kubeconfig)?.settings.ca;
    let flags = Arc::new(flags.with_default_root_ca(&trusted));
    let client = connect_with_master(&flags.kubeconfig, &flags.master, NAME)?;
    let as_accounts = || client::Accounts::connect(&flags.kubeconfig, &flags.master, NAME, KUBE_SYSTEM, client.clone());
    let accounts = flags.use_service_account_credentials.then(as_accounts).transpose()?;
    let health = Health::new();
    daemon::z_pages::register(&health, NAME, Args::command);
    let manager = Manager::new(client.clone(), flags.clone(), &health)
        .with_accounts(accounts.map(|all| move |name: &str| all.client(name)));
    flags.serving.serve(NAME, flags.secure_port, &health, &token).await?;
    daemon::notify::ready();
    if !flags.leader_elect {
        manager.run(token).await;
        return Ok(());
    }
    let candidate = flags.candidacy.candidate();
    let election = Election { tenure: manager.tenure.clone(), ..election(&flags, candidate.identity.clone()) };
    while let Some(Some(standby)) = token.run_until_cancelled(manager.start_standby(&token)).await {
        let work = |leading| standby.run_as_leader(leading);
        leader::run(client.clone(), election.clone(), candidate.solo_lease_duration, standby.term_token(), work).await;
        if token.is_cancelled() {
            // Freeing the caches of a large cluster would take longer than the rest of the shutdown.
            std::mem::forget(standby);
        }
    }
    Ok(())
}

fn election(flags: &Flags, identity: String) -> Election {
    Election {
        namespace: flags.leader_elect_resource_namespace.clone(),
        lease_duration: flags.leader_elect_lease_duration,
        renew_deadline: flags.leader_elect_renew_deadline,
        retry_period: flags.leader_elect_retry_period,
        ..Election::new(&flags.leader_elect_resource_name, identity)
    }
}
