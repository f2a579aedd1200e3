//! The commands of `kubeadm fleet`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use gosyntax::duration::parse as duration;
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_setup::system::{self, systemctl};
use host_setup::table;
use jiff::{SignedDuration, Timestamp};
use version_move::{VersionMove, choice};

use crate::host::Host;
use crate::local::{self, AGENT_UNIT, PACKAGES, State, TrustConfig};
use crate::named_files::NamedFiles;
use crate::order::{Order, RolloutAction, SigningKey, TrustAnchor};
use crate::report::Phase;
use crate::schedule::{Progress, Rollout};
use crate::status::{self, Status};
use crate::{agent, cluster, drain, package, plan, step};

/// The arguments of `kubeadm fleet`.
#[derive(Debug, Args)]
pub struct Fleet {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create the signing key if it is missing, opt this control-plane node in, and print the command for the others
    Init(Key),
    /// Opt this host in: it then runs, as root, every release and configuration that is signed with the pinned key
    Enable {
        /// Cluster and public key to trust, as printed by `kubeadm fleet init`
        pin: TrustAnchor,
    },
    /// Opt this host out
    Disable,
    /// Upgrade or reconfigure all hosts: control-plane nodes one at a time, then workers in batches
    Apply {
        /// Release tarballs or .deb files of one version, one for each architecture and format in the cluster
        #[arg(required_unless_present_any = ["config", "kubernetes_version"])]
        packages: Vec<PathBuf>,
        /// Configuration file to apply to all hosts; its InitConfiguration is ignored [default: hosts keep their settings]
        #[arg(long)]
        config: Option<PathBuf>,
        /// Move the cluster to this Kubernetes version, v1.36 or v1.37, once all hosts run the same release
        #[arg(long, value_name = "VERSION", conflicts_with_all = ["packages", "config", "allow_downgrade", "no_wait"])]
        kubernetes_version: Option<String>,
        /// Accept packages that are older than the running release
        #[arg(long)]
        allow_downgrade: bool,
        #[command(flatten)]
        drain: Drain,
        #[command(flatten)]
        options: Options,
    },
    /// Undo the last `kubeadm fleet apply` on the hosts that it changed
    Rollback {
        /// Undo the last apply that changed this host, although a later one was ordered
        #[arg(long)]
        earlier: bool,
        #[command(flatten)]
        drain: Drain,
        #[command(flatten)]
        options: Options,
    },
    /// Drain, reboot, check and uncordon all hosts: control-plane nodes one at a time, then workers in batches
    ///
    /// Draining deletes the data in emptyDir volumes.
    Reboot {
        /// Reboot only the hosts that have /run/reboot-required, or for which `dnf needs-restarting` asks for it
        #[arg(long)]
        if_required: bool,
        #[command(flatten)]
        options: Options,
    },
    /// Show the last order, and each host's release and progress
    Status {
        /// Show progress until the order ends, and fail unless it completes
        #[arg(long)]
        wait: bool,
    },
    /// Cancel the order; a host that is already restarting its components finishes
    Cancel(Key),
    /// Follow orders; the kube-fleet unit runs this
    #[command(hide = true)]
    Agent,
    /// Carry out the accepted order; the kube-fleet-step unit runs this
    #[command(hide = true)]
    Step,
}

/// The default path of the private key that signs orders.
pub const SIGNING_KEY_PATH: &str = "/var/lib/kubeadm/fleet.key";

#[derive(Debug, Args)]
struct Key {
    /// File with the private key that signs orders
    #[arg(long, default_value = SIGNING_KEY_PATH)]
    key: PathBuf,
}

#[derive(Debug, Args)]
struct Drain {
    /// Drain each node first, respecting PodDisruptionBudgets; evicted pods lose their emptyDir data
    #[arg(long)]
    drain: bool,
}

#[derive(Debug, Args)]
struct Options {
    #[command(flatten)]
    key: Key,
    /// Number of workers to change at the same time
    #[arg(long, default_value = "1")]
    batch_size: NonZeroUsize,
    /// Time after which an unfinished drain stops the rollout
    #[arg(long, default_value = "10m", value_parser = duration)]
    drain_timeout: Duration,
    /// Time after which workers go on without one host that is not Ready during or after its turn
    #[arg(long, default_value = "10m", value_parser = duration)]
    host_timeout: Duration,
    /// Time during which hosts that were off can still catch up
    #[arg(long, default_value = "168h", value_parser = duration)]
    valid_for: Duration,
    /// Print the plan without ordering anything
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Exit once the order is published, instead of showing its progress
    #[arg(long)]
    no_wait: bool,
    #[arg(skip)]
    allow_downgrade: bool,
    #[arg(skip)]
    drain: bool,
    #[arg(skip)]
    files: Option<NamedFiles>,
}

impl Fleet {
    /// Whether the command is the daemon, which writes logs.
    pub fn is_agent(&self) -> bool {
        matches!(self.command, Command::Agent)
    }

    /// Runs the command on this host.
    pub fn run(self, host: Arc<dyn Host>) -> anyhow::Result<()> {
        let is_local =
            matches!(self.command, Command::Enable { .. } | Command::Disable | Command::Agent | Command::Step);
        ensure!(is_local || host.api_server().is_some(), "this command must be run on a control-plane node");
        match self.command {
            Command::Init(key) => init(&*host, &key),
            Command::Enable { pin } => {
                // The trusted key never comes from the API server, so opting in works even if this request fails.
                let id = host.connect(None).and_then(|api| cluster::cluster_id(&api));
                ensure!(id.ok().is_none_or(|id| id == pin.cluster()), "this pin is for another cluster");
                enable(&pin)
            }
            Command::Disable => disable(&*host),
            Command::Apply { kubernetes_version: Some(version), drain: Drain { drain }, options, .. } => {
                move_to(&*host, &version, Options { drain, ..options })
            }
            Command::Apply { packages, config, allow_downgrade, drain: Drain { drain }, options, .. } => {
                apply(&*host, &packages, config.as_deref(), Options { allow_downgrade, drain, ..options })
            }
            Command::Rollback { earlier, drain: Drain { drain }, options } => {
                roll_back(&*host, earlier, &Options { drain, ..options })
            }
            Command::Reboot { if_required, options } => {
                reboot(&*host, if_required, &Options { drain: true, ..options })
            }
            Command::Status { wait: true } => status::follow_rollout(&*host, &TrustConfig::read()?.pin, None),
            Command::Status { wait: false } => {
                let pin = TrustConfig::read()?.pin;
                Status::fetch(&*host, &pin).map(|status| print!("{}", status.render(&pin)))
            }
            Command::Cancel(key) => cancel(&*host, &key),
            Command::Agent => agent::run(host),
            Command::Step => step::run(&*host),
        }
    }
}

impl Key {
    fn read(&self) -> anyhow::Result<SigningKey> {
        let text = files::text(&self.key).context(
            "the signing key is needed: set --key to its file, or if it is lost, run `kubeadm fleet disable` on all \
             hosts and opt in again",
        )?;
        SigningKey::parse(&text).with_context(|| format!("invalid key file {}", self.key.display()))
    }

    fn read_trusted(&self, pin: &TrustAnchor) -> anyhow::Result<SigningKey> {
        let key = self.read()?;
        ensure!(
            key.trust_anchor(pin.cluster())? == *pin,
            "{} is not the key that this host has pinned",
            self.key.display()
        );
        Ok(key)
    }
}

fn init(host: &dyn Host, key: &Key) -> anyhow::Result<()> {
    let pin = match TrustConfig::read() {
        Ok(trust) => key.read_trusted(&trust.pin).map(|_| trust.pin)?,
        Err(_) => {
            if files::read(&key.key)?.is_none() {
                files::write(&key.key, &format!("{}\n", hex::encode(rand::random::<[u8; 32]>())), PRIVATE)?;
            }
            key.read()?.trust_anchor(&cluster::cluster_id(&host.connect(None)?)?)?
        }
    };
    enable(&pin)?;
    println!(
        "The signing key is {}. It gives root access to every host that opts in, and backups do not include it: keep \
         a copy in a safe place.\n\nTo opt in another host, run on it as root:\n\n  kubeadm fleet enable {pin}",
        key.key.display()
    );
    Ok(())
}

/// Opts a restored host in again if it had opted in and still has the signing key. Fails if the user has to do that.
pub fn resume_after_restore(host: &dyn Host) -> anyhow::Result<()> {
    let api = host.connect(None)?;
    let members = Vec::from_iter(cluster::nodes(host, &api)?.into_iter().filter(|node| node.report.is_some()));
    if members.is_empty() || TrustConfig::read().is_ok() {
        return Ok(());
    }
    let key = Key { key: SIGNING_KEY_PATH.into() };
    ensure!(
        key.key.exists() && members.iter().any(|node| node.name == host.node_name()),
        "the cluster uses `kubeadm fleet`, but this host has not opted in: put your copy of the signing key in \
         {SIGNING_KEY_PATH}, and run `kubeadm fleet init`"
    );
    enable(&key.read()?.trust_anchor(&cluster::cluster_id(&api)?)?)
}

/// Pins a key on this host and starts its agent.
pub fn enable(pin: &TrustAnchor) -> anyhow::Result<()> {
    let package_dir = std::env::current_exe()?.parent().context("cannot find kubeadm's directory")?.to_owned();
    ensure!(package_dir.join("version").exists(), "run the kubeadm of the installed package");
    system::run(&format!("{}/current/kubeadm", local::RELEASES), &["fleet", "--help"])
        .map_err(|_| anyhow::anyhow!("this host runs an older release: run `kubeadm upgrade apply` first"))?;
    let pinned = TrustConfig::read().ok().map(|trust| trust.pin);
    ensure!(
        pinned.as_ref().is_none_or(|pinned| pinned == pin),
        "this host has pinned another key or cluster: run `kubeadm fleet disable` first"
    );
    if pinned.is_none() || State::read().is_err() {
        systemctl("stop", &[AGENT_UNIT])?;
        files::private_dir(local::DIR.as_ref())?;
        State { id: hex::encode(rand::random::<[u8; 16]>()), ..State::default() }.set_phase(Phase::Idle, "")?;
    }
    TrustConfig { pin: pin.clone(), package_dir }.write()?;
    systemctl("enable", &[AGENT_UNIT])?;
    systemctl("restart", &[AGENT_UNIT])?;
    println!("This host now follows signed fleet orders.");
    Ok(())
}

fn disable(host: &dyn Host) -> anyhow::Result<()> {
    systemctl("stop", &[AGENT_UNIT])?;
    if local::is_step_active()? {
        systemctl("start", &[AGENT_UNIT])?;
        anyhow::bail!("this host is carrying out an order: wait for it, or run `kubeadm fleet cancel`");
    }
    systemctl("disable", &[AGENT_UNIT])?;
    files::remove(local::DIR)?;
    if let Err(error) = host.connect(None).and_then(|api| cluster::set_report(&api, host.node_name(), None)) {
        eprintln!("warning: plans include this host until you run this command again: {error:#}");
    }
    println!("This host no longer follows fleet orders.");
    Ok(())
}

/// Returns the `--fleet-pin` flag, after a space, that makes a joining host trust the same signing key as this host.
///
/// It is empty unless this host has opted in to the cluster behind `api`. The pin never comes from the API.
pub fn join_flag(api: &Api) -> String {
    let trust =
        TrustConfig::read().ok().filter(|trust| cluster::cluster_id(api).is_ok_and(|id| id == trust.pin.cluster()));
    trust.map(|trust| format!(" --fleet-pin {}", trust.pin)).unwrap_or_default()
}

fn apply(host: &dyn Host, paths: &[PathBuf], config: Option<&Path>, mut options: Options) -> anyhow::Result<()> {
    let trust = TrustConfig::read()?;
    let inspect = |path: &PathBuf| package::inspect(path).with_context(|| format!("cannot use {}", path.display()));
    let inspected = paths.iter().map(inspect).collect::<anyhow::Result<_>>()?;
    let mut change = plan::build_change(inspected, config.map(files::text).transpose()?.as_deref())?;
    for (path, package) in paths.iter().zip(&change.packages) {
        println!("{}  {}", package.sha256, path.display());
    }
    // A newer release may have settings that the installed kubeadm cannot check.
    if let Some(config) = change.config.as_ref().filter(|_| paths.is_empty()) {
        let file = format!("{}/plan-{}.yaml", local::DIR, std::process::id());
        files::write(file.as_ref(), config, PRIVATE)?;
        let kubeadm = trust.package_dir.join("kubeadm").to_string_lossy().into_owned();
        let diff = system::run(&kubeadm, &["upgrade", "diff", "--ignore-stored-config", "--config", &file]);
        files::remove(&file)?;
        let diff = diff.map_err(|error| anyhow::anyhow!(format!("{error:#}").replace(&file, "of --config")))?;
        host.check_named_files(config, &trust.package_dir)?;
        print!("Changes on this host:\n{diff}");
    }
    let status = Status::fetch(host, &trust.pin)?;
    if let Some(config) = &change.config {
        options.files = files_to_send(host, config, &status, &options.key)?;
        change.files = options.files.as_ref().map(NamedFiles::digest);
    }
    options.publish_order(host, &trust.pin, &status, RolloutAction::Apply(change), paths)
}

/// Reads the files that a configuration's flags name, if there are any and the order can carry them.
fn files_to_send(host: &dyn Host, config: &str, status: &Status, key: &Key) -> anyhow::Result<Option<NamedFiles>> {
    let paths = host.shared_files(config).unwrap_or_else(|error| {
        eprintln!("warning: this release cannot read the configuration, so it sends no files: {error:#}");
        BTreeSet::new()
    });
    let names = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy())).join(", ");
    if paths.is_empty() {
        return Ok(None);
    }
    if status.nodes.iter().flat_map(|node| &node.report).any(|report| report.installation.order_version == 0) {
        eprintln!("warning: some hosts run an older release, so first copy these to all control-plane nodes: {names}");
        return Ok(None);
    }
    println!("All control-plane nodes get these files from this host: {names}");
    // A dry run needs no key.
    NamedFiles::read(paths, key.read().map(|key| key.salt()).unwrap_or_default()).map(Some)
}

fn reboot(host: &dyn Host, if_required: bool, options: &Options) -> anyhow::Result<()> {
    let pin = TrustConfig::read()?.pin;
    let status = Status::fetch(host, &pin)?;
    if status.nodes.iter().filter(|node| node.control_plane.is_some()).count() < 3 {
        println!("With fewer than three control-plane nodes, the API is down while one of them reboots.");
    }
    println!("This command ends when this host reboots. To follow the rest, run `kubeadm fleet status --wait`.");
    options.publish_order(host, &pin, &status, RolloutAction::Reboot { if_required }, &[])
}

/// Moves the cluster to a Kubernetes version in up to two rollouts, because no daemon may be newer than an API server.
fn move_to(host: &dyn Host, version: &str, options: Options) -> anyhow::Result<()> {
    let target = choice::requested(Some(version))?.context("--kubernetes-version must be a version, such as v1.37")?;
    let (pin, stored) = (TrustConfig::read()?.pin, version_move::stored::fetch_cluster_version(&host.connect(None)?)?);
    if let Some(report) = VersionMove::plan(host, Some([stored, target]))?.map(|it| it.check()).transpose()?.flatten() {
        print!("{}", report.risks());
    }
    let (action, status) = (RolloutAction::Move { to: target.to_string() }, Status::fetch(host, &pin)?);
    let has_work = |status: &Status| plan::plan_rollout(&pin, &action, &status.nodes).has_work;
    options.publish_order(host, &pin, &status, action.clone(), &[])?;
    if options.dry_run {
        return Ok(());
    }
    if !has_work(&status) && stored != target {
        // This cancels a move that failed on its first host.
        options.key.read_trusted(&pin)?;
        ensure!(options.yes || confirm()?, "the Kubernetes version was not changed");
        version_move::stored::store_cluster_version(&host.connect(None)?, target)?;
    }
    let status = Status::fetch(host, &pin)?;
    if has_work(&status) {
        Options { yes: true, ..options }.publish_order(host, &pin, &status, action.clone(), &[])?;
    }
    let left = version_move::hosts_not_at(host, target)?;
    ensure!(
        left.is_empty(),
        "the move is not finished on {}: run `kubeadm upgrade node` on the hosts that were skipped, and then this again",
        left.join(", ")
    );
    println!("The cluster runs Kubernetes {target}.");
    Ok(())
}

fn roll_back(host: &dyn Host, earlier: bool, options: &Options) -> anyhow::Result<()> {
    let (trust, state) = (TrustConfig::read()?, State::read()?);
    let applied = trust.installation(&state).last_change;
    let ordered = state.ordered_change.context("this host has seen no `kubeadm fleet apply`")?;
    let change = match applied {
        Some(applied) if earlier => applied.change,
        None if earlier => anyhow::bail!("this host has no fleet change to undo"),
        Some(applied) if applied.change != ordered => {
            println!("The last apply did not change this host. To return to {}, add --earlier.", applied.from);
            ordered
        }
        _ => ordered,
    };
    options.publish_order(host, &trust.pin, &Status::fetch(host, &trust.pin)?, RolloutAction::Rollback { change }, &[])
}

fn cancel(host: &dyn Host, key: &Key) -> anyhow::Result<()> {
    let pin = TrustConfig::read()?.pin;
    let (key, status) = (key.read_trusted(&pin)?, Status::fetch(host, &pin)?);
    ensure!(status.published.signed.is_some(), "there is no order to cancel");
    let order = new_order(&pin, &status, RolloutAction::Cancel)?;
    status.published.replace(&host.connect(None)?, &key.sign(&order), &Rollout::default())?;
    println!("The order is cancelled. A host that is already restarting its components finishes.");
    Ok(())
}

/// Returns an order that names no host. Its sequence number follows the clock, so it increases even after a restore.
fn new_order(pin: &TrustAnchor, status: &Status, action: RolloutAction) -> anyhow::Result<Order> {
    let (now, published) = (Timestamp::now(), status.current_order().map_or(0, |(order, _)| order.sequence));
    Ok(Order {
        cluster: pin.cluster().to_owned(),
        sequence: (State::read()?.sequence.max(published) + 1).max(now.as_second().try_into()?),
        expires: now,
        action,
        hosts: BTreeMap::new(),
        batch_size: 1,
        host_timeout: SignedDuration::ZERO,
        drain_timeout: None,
    })
}

impl Options {
    /// Shows the plan, publishes the order once it is confirmed, and shows its progress.
    fn publish_order(
        &self,
        host: &dyn Host,
        pin: &TrustAnchor,
        status: &Status,
        action: RolloutAction,
        paths: &[PathBuf],
    ) -> anyhow::Result<()> {
        let plan = plan::plan_rollout(pin, &action, &status.nodes);
        print!("\n{}\n", plan.table);
        ensure!(
            plan.blockers.is_empty(),
            "every control-plane node must take part, but {} cannot",
            plan.blockers.join(", ")
        );
        ensure!(
            plan.without_wireguard.is_empty(),
            "pod traffic cannot be encrypted, because the kernel of {} lacks WireGuard",
            plan.without_wireguard.join(", ")
        );
        ensure!(
            self.allow_downgrade || !plan.is_downgrade,
            "this is a downgrade: run `kubeadm fleet rollback`, or follow \"Rollback steps by release\" in upgrade.md \
             and add --allow-downgrade"
        );
        if !plan.has_work {
            println!("No host has anything to do.");
            if let Some((_, Progress::StoppedBy(_) | Progress::Expired)) = status.current_order() {
                println!("To dismiss the last order, which did not complete, run `kubeadm fleet cancel`.");
            }
            return Ok(());
        }
        println!(
            "Control-plane nodes go one at a time, {}then workers {} at a time. {}",
            if matches!(action, RolloutAction::Reboot { .. }) { "" } else { "each after a backup, " },
            self.batch_size,
            if self.drain { "Each node is drained first." } else { "Pods keep running." }
        );
        if self.drain {
            let pods = drain::immovable_pods(&host.connect(None)?, |node| plan.hosts.contains_key(node))?;
            if !pods.is_empty() {
                println!("\nThese pods cannot move:\n{}", table::render(["NODE", "POD", "REASON"], pods.into_iter()));
            }
        }
        if self.dry_run {
            if let Err(error) = self.key.read_trusted(pin) {
                eprintln!("warning: the order could not be signed: {error:#}");
            }
            return Ok(());
        }
        ensure!(
            !matches!(status.current_order(), Some((_, Progress::Ongoing))),
            "an order is in progress: see `kubeadm fleet status`, and wait for it or run `kubeadm fleet cancel`"
        );
        let key = self.key.read_trusted(pin)?;
        ensure!(self.yes || confirm()?, "nothing was ordered: answer y, or pass --yes");
        let order = Order {
            expires: Timestamp::now().checked_add(self.valid_for)?,
            hosts: plan.hosts,
            batch_size: self.batch_size.get(),
            host_timeout: self.host_timeout.try_into()?,
            drain_timeout: self.drain.then(|| SignedDuration::try_from(self.drain_timeout)).transpose()?,
            ..new_order(pin, status, action)?
        };
        for (path, package) in paths.iter().zip(order.packages()) {
            package::store(PACKAGES.as_ref(), package, File::open(path)?)?;
        }
        let api = host.connect(None)?;
        self.files.iter().try_for_each(|files| files.publish(&api)).context("cannot publish the files")?;
        let published = status.published.replace(&api, &key.sign(&order), &Rollout::default());
        published.context("cannot publish the order")?;
        println!("The order is published, and continues without this command. See `kubeadm fleet status`.");
        if self.no_wait { Ok(()) } else { status::follow_rollout(host, pin, Some(order.sequence)) }
    }
}

fn confirm() -> anyhow::Result<bool> {
    system::confirm(std::io::stdout(), "Are you sure you want to proceed?")
}
