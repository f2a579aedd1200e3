//! Runs the transitions of [`crate::release::state`] on this host. The store's data is never rolled back.

use std::path::Path;

use anyhow::{Context as _, ensure};
use host_setup::files;

use crate::config::{Host, Timeouts};
use crate::paths::{PREVIOUS, RELEASES, UPGRADE_ORIGIN_LINK};
use crate::plan::Plan;
use crate::release::state::{Action, Transition, TransitionEnd, UpgradeState};
use crate::step::Step;
use crate::{cluster_state, daemons, release, rollback};

/// Moves the host to `new`, the installed target of `transition`. If a daemon does not become ready, it moves back.
///
/// With `restarts_all`, daemons whose program and settings stay the same are restarted too.
pub fn apply(
    transition: &Transition,
    new: &Host,
    restarts_all: bool,
    timeouts: &Timeouts,
    dry_run: bool,
) -> anyhow::Result<()> {
    let old = Host { kubernetes_versions: new.kubernetes_versions, ..release::host(&transition.from)? };
    let issues_certificates = transition.from != transition.to;
    let runner = Runner { transition, old: Some(&old), new, restarts_all, issues_certificates, timeouts, dry_run };
    if let Err(error) = runner.run(&transition.switch) {
        let advice = "Run `kubeadm upgrade rollback` to return to the previous release";
        ensure!(!transition.undo.is_empty(), "{error:#}\n{advice}");
        eprintln!("[rollback] {error:#}");
        Runner { issues_certificates: false, timeouts: &Timeouts::default(), ..runner }
            .run(&transition.undo)
            .context("the upgrade and its automatic rollback both failed")?;
        return Err(error.context(format!("upgrade failed and was rolled back to {}", transition.from)));
    }
    runner.run(&transition.commit)
}

/// Does not check the host's health, which may be the reason for the rollback.
pub fn roll_back(now: &Host, state: &UpgradeState, dry_run: bool, has_preflight: bool) -> anyhow::Result<()> {
    let transition =
        &state.rollback().context("no previous release to roll back to: this host has not been upgraded")?;
    let Transition { from, to, .. } = transition;
    let target = Host { kubernetes_versions: now.kubernetes_versions, ..release::host(to)? };
    // A rollback that has already switched releases must be able to finish.
    let (dir, has_preflight) = (Path::new(RELEASES).join(to), has_preflight && state.current() != to);
    version_move::check_rollback(now, &dir, has_preflight)?;
    crate::lease_store::check_rollback(&target)?;
    if has_preflight {
        rollback::check(&dir, now, Some(from))?;
    }
    // The release that the host moves away from may be unreadable, which must not prevent the rollback.
    let (old, timeouts) = (release::host(from).ok(), &Timeouts::default());
    let runner = Runner {
        transition,
        old: old.as_ref(),
        new: &target,
        restarts_all: false,
        issues_certificates: false,
        timeouts,
        dry_run,
    };
    runner.run(&transition.switch).with_context(|| {
        format!(
            "rollback is incomplete, and some components still run {from}: roll back the other control-plane nodes, \
             then run this command again"
        )
    })?;
    runner.run(&transition.commit)?;
    Plan::after_upgrade(&target, false).run(&target, dry_run)
}

#[derive(Clone, Copy)]
struct Runner<'a> {
    transition: &'a Transition,
    /// The host as the release `from` configures it, if that can be read.
    old: Option<&'a Host>,
    /// The host as the release `to` configures it.
    new: &'a Host,
    restarts_all: bool,
    issues_certificates: bool,
    timeouts: &'a Timeouts,
    dry_run: bool,
}

impl Runner<'_> {
    fn run(&self, actions: &[Action]) -> anyhow::Result<()> {
        actions.iter().try_for_each(|action| self.run_one(action))
    }

    fn run_one(&self, action: &Action) -> anyhow::Result<()> {
        let Self { transition: Transition { from, to, .. }, new, .. } = *self;
        let old = || self.old.with_context(|| format!("cannot read release {from}"));
        let run = |plan: Plan, host: &Host| plan.run_with_timeouts(self.timeouts, host, self.dry_run);
        let switch = |host: &Host, name: &str, issues_certificates: bool| {
            let restarts = if self.restarts_all { daemons::names(host) } else { release::outdated_units(host, name) };
            run(Plan::switch_release(host, name, &restarts, issues_certificates), host)
        };
        match action {
            Action::Switch(TransitionEnd::To) => switch(new, to, self.issues_certificates),
            Action::Switch(TransitionEnd::From) => switch(old()?, from, false),
            Action::StopEncrypting => run(Plan::remove_wireguard_routes(new, old()?), old()?),
            Action::Retire => run(self.old.map(|old| Plan::remove_old_networking(old, new)).unwrap_or_default(), new),
            Action::RevertConfig => run(Plan::revert_config(new, from), new),
            Action::SetPrevious(Some(name)) => {
                run(Plan::default().then("switch", [Step::Link(PREVIOUS, name.clone())]), new)
            }
            _ if self.dry_run => Ok(()),
            Action::SetPrevious(None) => files::remove(PREVIOUS),
            Action::ForgetConfigChange(name) => files::remove(cluster_state::change_record_path(name)),
            Action::SetOrigin(name) => release::set_link(UPGRADE_ORIGIN_LINK, name),
            Action::RemoveOrigin => files::remove(UPGRADE_ORIGIN_LINK),
            Action::RenameOriginToPrevious => release::rename_link(UPGRADE_ORIGIN_LINK.as_ref(), PREVIOUS),
        }
    }
}
