//! The unit `kube-fleet-step`: runs the accepted order on this host, as root and without a sandbox.
//!
//! It verifies the signature and the digest again, and can be repeated after an interruption at any point.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_setup::system::retry;
use jiff::Timestamp;

use crate::cluster::Published;
use crate::host::Host;
use crate::local::{self, PACKAGES, State, TrustConfig};
use crate::named_files::{self, NamedFiles};
use crate::order::{Order, Package, PackageFormat, RolloutAction};
use crate::report::{Applied, HostTask, Installation, Phase};
use crate::{drain, package, reboot};

const WORK_DIR: &str = "/opt/coxswain/fleet/step";
const ROLLBACK_BACKUP: &str = "/var/lib/kubeadm/snapshots/before-rollback.tar";
/// Limits the attempts of a step that keeps crashing the host.
const MAX_ATTEMPTS: u32 = 3;
const MAX_MESSAGE_CHARS: usize = 500;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const API_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
#[error("the rollout was stopped, cancelled or has expired")]
struct RolloutWithdrawn;

struct HostUpgrade<'a> {
    host: &'a dyn Host,
    trust: TrustConfig,
    state: State,
}

pub fn run(host: &dyn Host) -> anyhow::Result<()> {
    let mut step = HostUpgrade { host, trust: TrustConfig::read()?, state: State::read()? };
    ensure!(step.state.phase == Phase::Running, "it is not this host's turn");
    step.state.attempts += 1;
    step.set_message("starting")?;
    let outcome = step.execute_order();
    let cleaned = step.clean_up();
    match outcome.and_then(|result| cleaned.map(|()| result)) {
        Ok(result) => {
            if host.api_server().is_none() {
                package::prune(PACKAGES.as_ref(), &[]).unwrap_or_else(|error| eprintln!("warning: {error:#}"));
            }
            step.state.set_phase(Phase::Done, result)
        }
        Err(error) if error.is::<RolloutWithdrawn>() => step.state.set_phase(Phase::Waiting, ""),
        Err(error) => {
            eprintln!("error: {error:#}");
            step.state.set_phase(Phase::Failed, &truncate_message(&format!("{error:#}")))
        }
    }
}

fn truncate_message(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

impl HostUpgrade<'_> {
    fn installation(&self) -> Installation {
        self.trust.installation(&self.state)
    }

    fn set_message(&mut self, message: &str) -> anyhow::Result<()> {
        let message = truncate_message(message);
        if message != self.state.message {
            println!("[fleet] {message}");
        }
        self.state.set_phase(Phase::Running, &message)
    }

    /// Returns the message for the host's report.
    fn execute_order(&mut self) -> anyhow::Result<&'static str> {
        ensure!(self.state.attempts <= MAX_ATTEMPTS, "the step was interrupted {MAX_ATTEMPTS} times");
        let signed = self.state.order.as_ref().context("no order was accepted")?;
        let order = signed.verify(&self.trust.pin, self.state.sequence).context("refused the order")?;
        ensure!(
            order.target_host(self.host.node_name(), &self.state.id).is_some(),
            "the order does not name this host"
        );

        // Once an earlier attempt has begun to switch releases, the step finishes whatever the cluster says.
        let mut installation = self.installation();
        let has_begun = self.state.attempts > 1
            && (installation.is_interrupted || installation.release != self.state.release_before);
        installation.is_interrupted |= has_begun;
        let work = installation.required_task(&order.action)?;
        match work {
            HostTask::Nothing => return Ok(""),
            HostTask::Reboot { if_required } => return self.reboot(&order, if_required),
            _ => {}
        }
        if !has_begun {
            self.wait_for_store(&order)?;
            self.drain(&order)?;
        }
        files::remove(WORK_DIR).and_then(|()| files::private_dir(WORK_DIR.as_ref()))?;
        if let HostTask::Apply { package: Some(package), version, .. } = work {
            self.set_message(&format!("installing {version}"))?;
            self.install(package)?;
        }
        if !has_begun {
            self.wait_for_store(&order)?;
        }
        let outcome = match (work, &order.action) {
            (HostTask::Apply { version, config, .. }, RolloutAction::Apply(change)) => {
                let digest = change.files.as_ref().filter(|_| !has_begun && self.host.api_server().is_some());
                let fetch =
                    |digest: &String| retry(API_TIMEOUT, || NamedFiles::fetch(&self.host.connect(None)?, digest));
                let named = digest.map(fetch).transpose()?;
                let outcome = self.apply(version, config, named.as_ref());
                self.record_change(change.id());
                outcome
            }
            (HostTask::Rollback { to }, _) => {
                self.set_message(&format!("rolling back to {to}"))?;
                if !has_begun && self.host.api_server().is_some() {
                    self.kubeadm(&["backup", ROLLBACK_BACKUP])?;
                }
                self.kubeadm(&["upgrade", "rollback"])
            }
            (HostTask::Move { to }, _) => {
                self.set_message(&format!("moving to Kubernetes {to}"))?;
                self.kubeadm(&["upgrade", "apply", &format!("v{to}"), "--yes", "--ignore-stored-config"])
            }
            _ => Ok(()),
        };
        outcome.map(|()| "")
    }

    /// Runs twice: the shutdown ends the first attempt, and the agent starts the second after the boot.
    fn reboot(&mut self, order: &Order, if_required: bool) -> anyhow::Result<&'static str> {
        if !self.state.is_rebooting {
            if if_required && !reboot::is_required()? {
                return Ok("no reboot was required");
            }
            self.wait_for_store(order)?;
            self.drain(order)?;
            self.wait_for_store(order)?;
            reboot::mark_this_boot()?;
            self.state.is_rebooting = true;
            self.set_message("rebooting")?;
        }
        reboot::once(order.host_timeout.unsigned_abs())?;
        self.set_message("checking")?;
        // A host that comes back unhealthy stays cordoned.
        self.host.await_healthy().inspect_err(|_| self.state.has_cordoned = false)?;
        Ok("rebooted")
    }

    fn wait_for_store(&mut self, order: &Order) -> anyhow::Result<()> {
        self.wait(order, Duration::MAX, "waiting for the store", &|step, _| step.host.check_store())
    }

    /// Repeats `attempt` until it succeeds or `limit` has passed, as long as the rollout lets this host proceed.
    fn wait(
        &mut self,
        order: &Order,
        limit: Duration,
        activity: &str,
        attempt: &dyn Fn(&mut Self, &Api) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            ensure!(Timestamp::now() < order.expires, RolloutWithdrawn);
            let outcome = self.host.connect(None).and_then(|api| {
                let Published { signed, rollout, .. } = Published::fetch(&api)?;
                ensure!(signed == self.state.order && rollout.may_start(self.host.node_name()), RolloutWithdrawn);
                attempt(self, &api)
            });
            match outcome {
                Err(error) if !error.is::<RolloutWithdrawn>() && started.elapsed() < limit => {
                    self.set_message(&format!("{activity}: {error:#}"))?
                }
                outcome => return outcome.with_context(|| format!("timed out {activity}")),
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn drain(&mut self, order: &Order) -> anyhow::Result<()> {
        let Some(limit) = order.drain_timeout else { return Ok(()) };
        self.wait(order, limit.unsigned_abs(), "draining", &|step, api| {
            let node = step.host.node_name();
            if !drain::is_cordoned(api, node)? {
                step.state.has_cordoned = true;
                step.set_message("draining")?;
                drain::set_cordoned(api, node, true)?;
            }
            drain::evict(api, node)
        })
    }

    fn install(&self, package: &Package) -> anyhow::Result<()> {
        let file = package::path(PACKAGES.as_ref(), package)?;
        if let Err(error) = package::copy_verified(package, File::open(&file)?, std::io::sink()) {
            files::remove(&file)?;
            return Err(error.context("the stored package is corrupt"));
        }
        match package.format {
            PackageFormat::Tarball => {
                let dir = Path::new(WORK_DIR).join("release");
                let prefix =
                    self.trust.package_dir.ancestors().nth(2).context("cannot find the installation prefix")?;
                package::unpack(&file, &dir).context("cannot unpack the tarball")?;
                execute(Command::new("sh").arg(dir.join("install.sh")).arg("--prefix").arg(prefix))?;
                files::remove(dir)
            }
            PackageFormat::Deb => execute(Command::new("dpkg").arg("--install").arg(file)),
            PackageFormat::Rpm => bail!("this release cannot install an .rpm"),
        }
    }

    fn apply(&mut self, version: &str, config: Option<&str>, named: Option<&NamedFiles>) -> anyhow::Result<()> {
        let installed = self.installation().package_version;
        ensure!(installed == version, "version {installed} is installed instead of {version}");
        self.set_message(&format!("restarting with {version}"))?;
        let (file, mut args) = (format!("{WORK_DIR}/kubeadm.yaml"), vec!["upgrade", "apply", "--ignore-stored-config"]);
        if let Some(config) = config {
            files::write(file.as_ref(), config, PRIVATE)?;
            args.extend(["--config", &file]);
        }
        let mut replaced = Vec::<PathBuf>::new();
        let installed = named.map_or(Ok(()), |named| named.install(&mut replaced));
        let Err(error) = installed.and_then(|()| self.kubeadm(&args)) else { return Ok(()) };
        named_files::restore(&replaced)?;
        // kubeadm undoes its own failures, except after a power cut, or if a replaced file was the cause.
        if !self.installation().is_interrupted {
            return Err(error);
        }
        match self.kubeadm(&["upgrade", "rollback"]) {
            Ok(()) => Err(error.context("the host was rolled back")),
            Err(second) => Err(error.context(format!("the host could not be rolled back ({second:#})"))),
        }
    }

    /// Remembers the change if it has made another release active.
    fn record_change(&mut self, change: String) {
        if let (Some(from), Some(to)) = (local::linked_release("previous"), local::linked_release("current"))
            && to != self.state.release_before
        {
            self.state.last_change = Some(Applied { change, from, to });
        }
    }

    fn kubeadm(&self, args: &[&str]) -> anyhow::Result<()> {
        execute(Command::new(self.trust.package_dir.join("kubeadm")).args(args))
    }

    /// A host that is left between two releases stays cordoned.
    fn clean_up(&mut self) -> anyhow::Result<()> {
        if self.state.has_cordoned && !self.installation().is_interrupted {
            retry(API_TIMEOUT, || drain::set_cordoned(&self.host.connect(None)?, self.host.node_name(), false))
                .context("cannot uncordon the node")?;
            self.state.has_cordoned = false;
        }
        files::remove(WORK_DIR)
    }
}

/// Runs a program with its output in the journal.
fn execute(command: &mut Command) -> anyhow::Result<()> {
    let output = command.stdin(Stdio::null()).stdout(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    eprint!("{errors}");
    ensure!(output.status.success(), "{} ({})", error_summary(&errors), output.status);
    Ok(())
}

/// Returns a program's error message in one line. kubeadm's can follow, and include, a failed daemon's own errors.
fn error_summary(errors: &str) -> String {
    let start =
        ["error: upgrade failed", "error: the upgrade and", "error: "].iter().find_map(|text| errors.find(text));
    let message = start.map_or(errors, |start| &errors[start + "error: ".len()..]);
    Vec::from_iter(message.split_whitespace()).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_starts_with_kubeadms_own_error() {
        let errors =
            "[rollback] kubelet failed to start:\nerror: no\nerror: upgrade failed and was rolled back:\nerror: no\n";
        assert_eq!(error_summary(errors), "upgrade failed and was rolled back: error: no");
        assert_eq!(error_summary("warning: a\nerror: b\n"), "b");
        assert_eq!(error_summary("killed\n"), "killed");
    }
}
