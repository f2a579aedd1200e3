//! The unit `kube-fleet`: accepts rollout orders, fetches packages, starts this host's upgrade step, and reports
//! progress. On a control-plane node it also serves packages and decides which hosts may upgrade next.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use host_setup::rest::Api;
use host_setup::system::{self, systemctl};
use jiff::Timestamp;
use rand::seq::SliceRandom as _;

use crate::cluster::{self, Published};
use crate::host::Host;
use crate::local::{self, PACKAGES, STEP_UNIT, State, TrustConfig};
use crate::order::{Order, Package, RolloutAction, Signed};
use crate::report::{HostReport, HostTask, Phase};
use crate::schedule::{self, Progress};
use crate::{package, transfer};

/// How often the agent reads the host's own files.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two syncs while a rollout is in progress, after a failure, and otherwise.
const ROLLOUT_SYNC_PERIOD: Duration = Duration::from_secs(2);
const RETRY_PERIOD: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// After listing the Nodes or failing a download, the agent pauses for this multiple of the time that it took.
const THROTTLE_FACTOR: u32 = 5;

struct Agent {
    host: Arc<dyn Host>,
    trust: TrustConfig,
    downloads: transfer::Client,
    next_fetch: Instant,
    refusal: Option<String>,
}

/// Returns when another release has become active, so that systemd starts that release's agent.
pub fn run(host: Arc<dyn Host>) -> anyhow::Result<()> {
    daemon::core_dump::omit_memory();
    let own_release = local::linked_release("current").unwrap_or_default();
    let (trust, downloads) = (TrustConfig::read()?, transfer::Client::new()?);
    let mut agent = Agent { host, trust, downloads, next_fetch: Instant::now(), refusal: None };
    agent.host.api_server().map(|at| transfer::serve(at.ip())).transpose()?;
    let changes = watch_orders(agent.host.clone());
    let (mut synced, mut is_changed, mut due) = (None, false, Instant::now());
    loop {
        let report = agent.report(&State::read()?);
        // The new agent reports the result, so a release whose agent does not start holds up the rollout.
        if report.phase != Phase::Running && report.installation.release != own_release {
            return Ok(());
        }
        if is_changed || Instant::now() >= due || synced.as_ref() != Some(&report) {
            let period = agent.sync(report.phase == Phase::Running).unwrap_or_else(|error| {
                tracing::warn!(error = format!("{error:#}"), "failed to sync the fleet order, will retry");
                RETRY_PERIOD
            });
            (synced, due) = (Some(report), Instant::now() + period);
        }
        is_changed = changes.recv_timeout(FILE_POLL_INTERVAL).is_ok();
    }
}

fn watch_orders(host: Arc<dyn Host>) -> Receiver<()> {
    let (notify, changes) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        loop {
            let changed = || notify.try_send(()).unwrap_or_default();
            if let Err(error) = host.connect(None).and_then(|api| api.watch(&cluster::watch_path(), changed)) {
                tracing::debug!(%error, "API server watch failed, will retry");
            }
            std::thread::sleep(ROLLOUT_SYNC_PERIOD);
        }
    });
    changes
}

fn start_step() -> anyhow::Result<()> {
    system::reset_start_limit(&[STEP_UNIT]);
    systemctl("start", &[STEP_UNIT]).map(drop)
}

impl Agent {
    fn report(&self, state: &State) -> HostReport {
        HostReport {
            pin: Some(self.trust.pin.clone()),
            id: state.id.clone(),
            installation: self.trust.installation(state),
            sequence: state.sequence,
            phase: state.phase,
            message: state.message.clone(),
            refusal: self.refusal.clone(),
        }
    }

    /// Returns the time after which to sync again if nothing changes.
    fn sync(&mut self, was_running: bool) -> anyhow::Result<Duration> {
        // Check the step's unit before reading the state file, which the step can change until it exits.
        let is_step_active = local::is_step_active()?;
        let mut state = State::read()?;
        match state.phase {
            // The step was interrupted, for example by a power cut.
            Phase::Running if !is_step_active => start_step()?,
            Phase::Running => {}
            _ if was_running || is_step_active => return Ok(Duration::ZERO),
            _ => {}
        }
        let api = self.host.connect(None)?;
        let published = Published::fetch(&api)?;
        let verified = published.signed.as_ref().map(|signed| self.verify_order(signed, &state)).transpose();
        self.set_refusal(verified.as_ref().err().map(|error| format!("{error:#}")));
        let current = published.signed.as_ref().zip(verified.ok().flatten());
        if let Some((signed, order)) = &current
            && state.phase != Phase::Running
        {
            self.advance_phase(&api, &mut state, signed, order, &published)?;
        }
        cluster::set_report(&api, self.host.node_name(), Some(&self.report(&state)))?;
        let mut period = match state.phase {
            Phase::Fetching | Phase::Running => RETRY_PERIOD,
            _ => IDLE_PERIOD,
        };
        if let Some((signed, order)) = current.filter(|_| self.host.api_server().is_some()) {
            period = period.min(self.schedule(&api, signed, &order, &published)?);
        }
        Ok(period)
    }

    fn verify_order(&self, signed: &Signed, state: &State) -> anyhow::Result<Order> {
        let order = signed.verify(&self.trust.pin, state.sequence)?;
        let is_reused = order.sequence == state.sequence && state.order.as_ref() != Some(signed);
        ensure!(!is_reused, "another order had sequence number {}", state.sequence);
        Ok(order)
    }

    fn set_refusal(&mut self, refusal: Option<String>) {
        if let Some(reason) = refusal.as_ref().filter(|_| refusal != self.refusal) {
            tracing::warn!(reason, "refused the published fleet order");
        }
        self.refusal = refusal;
    }

    /// Makes the transitions of [`Phase`] up to `Running`.
    fn advance_phase(
        &mut self,
        api: &Api,
        state: &mut State,
        signed: &Signed,
        order: &Order,
        published: &Published,
    ) -> anyhow::Result<()> {
        let name = &self.host.node_name().to_owned();
        if order.sequence > state.sequence {
            tracing::info!(sequence = order.sequence, "accepted a fleet order");
            (state.sequence, state.order) = (order.sequence, Some(signed.clone()));
            if let RolloutAction::Apply(change) = &order.action {
                state.ordered_change = Some(change.id());
            }
            self.next_fetch = Instant::now();
            state.set_phase(
                if order.target_host(name, &state.id).is_some() { Phase::Fetching } else { Phase::Idle },
                "",
            )?;
            package::prune(PACKAGES.as_ref(), order.packages())?;
            cluster::set_report(api, name, Some(&self.report(state)))?;
        }
        if published.rollout.stopped_by.is_some() || Timestamp::now() >= order.expires {
            return Ok(());
        }
        match state.phase {
            Phase::Fetching if Instant::now() >= self.next_fetch => self.fetch_packages(state, order),
            Phase::Waiting if published.rollout.may_start(name) => {
                tracing::info!(sequence = order.sequence, "starting this host's step");
                (state.attempts, state.release_before) = (0, local::linked_release("current").unwrap_or_default());
                state.is_rebooting = false;
                state.set_phase(Phase::Running, "").and_then(|()| start_step())
            }
            _ => Ok(()),
        }
    }

    fn fetch_packages(&mut self, state: &mut State, order: &Order) -> anyhow::Result<()> {
        let is_control_plane = self.host.api_server().is_some();
        let member = order.target_host(self.host.node_name(), &state.id);
        if member.is_none_or(|member| member.control_plane.is_some() != is_control_plane) {
            return state.set_phase(Phase::Failed, "the order has the wrong role for this host");
        }
        let installation = self.trust.installation(state);
        let (next, own) = match installation.required_task(&order.action) {
            Ok(HostTask::Nothing) => (Phase::Done, None),
            Ok(HostTask::Apply { package, .. }) => (Phase::Waiting, package),
            Ok(HostTask::Rollback { .. } | HostTask::Move { .. } | HostTask::Reboot { .. }) => (Phase::Waiting, None),
            Err(error) => return state.set_phase(Phase::Failed, &format!("{error:#}")),
        };
        // A control-plane node serves the packages of all hosts.
        let mut needed = order.packages().iter().filter(|package| is_control_plane || Some(*package) == own);
        let started = Instant::now();
        match needed.try_for_each(|package| self.download_package(order, package)) {
            Ok(()) => state.set_phase(next, ""),
            Err(error) => {
                self.next_fetch = Instant::now() + (started.elapsed() * THROTTLE_FACTOR).min(IDLE_PERIOD);
                state.set_phase(Phase::Fetching, &format!("{error:#}"))
            }
        }
    }

    fn download_package(&self, order: &Order, package: &Package) -> anyhow::Result<()> {
        if package::path(PACKAGES.as_ref(), package)?.exists() {
            return Ok(());
        }
        let others = order.hosts.iter().filter(|(name, _)| *name != self.host.node_name());
        let mut sources = Vec::from_iter(others.filter_map(|(name, member)| Some((name, member.control_plane?))));
        sources.shuffle(&mut rand::rng());
        let mut failures = Vec::new();
        for (name, address) in sources {
            let Err(error) = self.downloads.fetch(address, package) else { return Ok(()) };
            tracing::warn!(source = name, error = format!("{error:#}"), "failed to fetch a package");
            failures.push(format!("{name}: {}", error.root_cause()));
        }
        failures.sort();
        bail!("cannot fetch the {} {}: {}", package.architecture, package.format, failures.join("; "))
    }

    /// Lets the next hosts start their upgrade. Returns the time after which to decide again.
    fn schedule(&self, api: &Api, signed: &Signed, order: &Order, published: &Published) -> anyhow::Result<Duration> {
        if order.hosts.is_empty() || published.rollout.stopped_by.is_some() || Timestamp::now() >= order.expires {
            return Ok(IDLE_PERIOD);
        }
        let started = Instant::now();
        let (hosts, now) = (cluster::observe_hosts(order, &cluster::nodes(&*self.host, api)?), Timestamp::now());
        let pause = (started.elapsed() * THROTTLE_FACTOR).max(ROLLOUT_SYNC_PERIOD);
        let next = schedule::advance_rollout(order, &hosts, &published.rollout, now);
        if next != published.rollout {
            published.replace(api, signed, &next).context("cannot update the rollout")?;
        }
        Ok(if schedule::progress(order, &hosts, &next, now) == Progress::Ongoing { pause } else { IDLE_PERIOD })
    }
}
