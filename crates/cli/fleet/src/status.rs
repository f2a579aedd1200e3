//! Shows the progress of the published order.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use host_setup::table;
use jiff::Timestamp;

use crate::cluster::{self, Node, Published};
use crate::host::Host;
use crate::local::{State, TrustConfig};
use crate::order::{Order, RolloutAction, TrustAnchor};
use crate::plan::{self, printable};
use crate::report::Phase;
use crate::schedule::{self, Progress};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The cluster as an administrator's command sees it.
pub struct Status {
    pub published: Published,
    pub nodes: Vec<Node>,
    /// The published order and its progress, or why this host refuses it.
    pub order: anyhow::Result<Option<(Order, Progress)>>,
}

impl Status {
    pub fn fetch(host: &dyn Host, pin: &TrustAnchor) -> anyhow::Result<Self> {
        let (api, last_sequence) = (host.connect(None)?, State::read()?.sequence);
        let (published, nodes) = (Published::fetch(&api)?, cluster::nodes(host, &api)?);
        let order = published.signed.as_ref().map(|signed| {
            let order = signed.verify(pin, last_sequence)?;
            let hosts = cluster::observe_hosts(&order, &nodes);
            let progress = schedule::progress(&order, &hosts, &published.rollout, Timestamp::now());
            anyhow::Ok((order, progress))
        });
        Ok(Self { order: order.transpose(), published, nodes })
    }

    pub fn current_order(&self) -> Option<&(Order, Progress)> {
        self.order.as_ref().ok()?.as_ref()
    }

    fn headline(&self) -> String {
        let (order, progress) = match &self.order {
            Ok(Some(current)) => current,
            Ok(None) => return "There is no order.".to_owned(),
            Err(error) => return format!("The published order is refused: {error:#}."),
        };
        let subject = match &order.action {
            RolloutAction::Apply(change) => {
                change.version.as_ref().map_or("The reconfiguration".to_owned(), |to| format!("The upgrade to {to}"))
            }
            RolloutAction::Rollback { .. } => "The rollback".to_owned(),
            RolloutAction::Move { to } => format!("This pass of the move to Kubernetes {to}"),
            RolloutAction::Reboot { .. } => "The reboot".to_owned(),
            RolloutAction::Cancel => "The last order".to_owned(),
        };
        match progress {
            Progress::Ongoing => format!("{subject} is in progress, and expires at {:.0}.", order.expires),
            Progress::Complete => format!("{subject} is complete."),
            Progress::StoppedBy(node) => format!(
                "{subject} has stopped, because {} failed: run `journalctl -u kube-fleet-step` there.",
                printable(node)
            ),
            Progress::Cancelled => format!("{subject} was cancelled."),
            Progress::Expired => format!("{subject} expired before all hosts were done."),
        }
    }

    fn describe_host(&self, pin: &TrustAnchor, node: &Node) -> String {
        let report = match plan::usable_report(pin, node) {
            Ok(report) => report,
            Err(reason) => return format!("Unmanaged: {reason}"),
        };
        let order = self
            .current_order()
            .map(|(order, _)| order)
            .filter(|order| order.target_host(&node.name, &report.id).is_some());
        let state = match (&report.refusal, order) {
            (Some(reason), _) => format!("Refused the order: {reason}"),
            // Its last report may be from before a power cut.
            _ if report.phase == Phase::Running && node.not_ready_since.is_some() => {
                "Unknown: it began its turn and has reported no result".to_owned()
            }
            _ if report.phase == Phase::Running || order.is_some_and(|order| order.sequence == report.sequence) => {
                format!("{:?}{}{}", report.phase, if report.message.is_empty() { "" } else { ": " }, report.message)
            }
            (None, Some(_)) => "Pending".to_owned(),
            (None, None) => "Idle".to_owned(),
        };
        printable(&state) + if node.not_ready_since.is_some() { " (not Ready)" } else { "" }
    }

    pub fn render(&self, pin: &TrustAnchor) -> String {
        let row = |node: &Node| {
            [node.name.clone(), node.role().to_owned(), plan::release(node), self.describe_host(pin, node)]
        };
        format!(
            "{}\n{}",
            self.headline(),
            table::render(["NODE", "ROLE", "RELEASE", "STATE"], self.nodes.iter().map(row))
        )
    }
}

/// The `Rollout` check of `kubeadm doctor`. Fails if the last order ended before all hosts were done.
pub fn check(host: &dyn Host) -> anyhow::Result<String> {
    let (Some(_), Ok(trust)) = (host.api_server(), TrustConfig::read()) else {
        return Ok("skipped: not a control-plane node that uses `kubeadm fleet`".to_owned());
    };
    let status = Status::fetch(host, &trust.pin)?;
    match status.current_order() {
        Some((_, Progress::StoppedBy(_) | Progress::Expired)) => bail!(status.headline()),
        _ => Ok(status.headline()),
    }
}

/// Prints each change of a host's state until the order ends. Fails unless it is complete.
///
/// With `sequence`, it also fails if another order replaces that one.
pub fn follow_rollout(host: &dyn Host, pin: &TrustAnchor, sequence: Option<u64>) -> anyhow::Result<()> {
    let mut shown = BTreeSet::<String>::new();
    loop {
        let lines = match Status::fetch(host, pin) {
            Ok(status) => {
                match status.current_order().filter(|(order, _)| sequence.is_none_or(|own| own == order.sequence)) {
                    Some((_, Progress::Ongoing)) => Vec::from_iter(
                        status.nodes.iter().map(|node| format!("{}: {}", node.name, status.describe_host(pin, node))),
                    ),
                    ended => {
                        print!("\n{}", status.render(pin));
                        let Some((_, Progress::Complete)) = ended else { bail!("the order did not complete") };
                        return Ok(());
                    }
                }
            }
            // The API server restarts during an upgrade.
            Err(error) => {
                let waiting = format!("waiting for the API server: {}", error.root_cause());
                shown.iter().cloned().chain([waiting]).collect()
            }
        };
        lines.iter().filter(|line| !shown.contains(*line)).for_each(|line| println!("[fleet] {line}"));
        shown = BTreeSet::from_iter(lines);
        std::thread::sleep(POLL_INTERVAL);
    }
}
