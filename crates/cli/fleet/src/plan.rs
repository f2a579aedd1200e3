//! Decides which hosts an order names, and describes it for confirmation. Pure.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use host_setup::{table, yaml};
use serde_json::Value;

use crate::cluster::Node;
use crate::order::{Package, ReleaseChange, RolloutAction, TargetHost, TrustAnchor};
use crate::report::{HostReport, HostTask, version_of};

const SHARED_KINDS: [&str; 3] = ["ClusterConfiguration", "KubeletConfiguration", "KubeProxyConfiguration"];
const MAX_CONFIG_BYTES: usize = 128 << 10;

#[derive(Default)]
pub struct RolloutPlan {
    pub hosts: BTreeMap<String, TargetHost>,
    pub table: String,
    pub has_work: bool,
    /// The control-plane nodes that cannot take part. Workers must not get ahead of them.
    pub blockers: Vec<String>,
    /// Whether some host would move to an older version.
    pub is_downgrade: bool,
    /// The hosts that would stop the rollout halfway and split the pod network.
    pub without_wireguard: Vec<String>,
}

/// Replaces control characters, because a node chooses the text of its report.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Returns the report of a host that can take orders, or why it cannot.
pub fn usable_report<'a>(pin: &TrustAnchor, node: &'a Node) -> anyhow::Result<&'a HostReport> {
    // Releases without the agent have no release number here. After a downgrade, their Node still has a report.
    ensure!(!node.kubelet_version.ends_with("+coxswain"), "it runs an older release: upgrade it by hand, then opt in");
    let report = node.report.as_ref().context("it has not opted in: run `kubeadm fleet enable` on it")?;
    ensure!(report.pin.as_ref() == Some(pin), "it has pinned another key or cluster");
    Ok(report)
}

pub fn release(node: &Node) -> String {
    match node.report.as_ref().map(|report| &report.installation) {
        Some(it) if !node.kubelet_version.ends_with("+coxswain") => {
            printable(&it.release) + if it.is_interrupted { " (partly)" } else { "" }
        }
        _ => printable(&node.kubelet_version),
    }
}

pub(crate) fn plan_rollout(pin: &TrustAnchor, action: &RolloutAction, nodes: &[Node]) -> RolloutPlan {
    let mut plan = RolloutPlan::default();
    let encrypts =
        matches!(action, RolloutAction::Apply(ReleaseChange { config: Some(config), .. }) if enables_wireguard(config));
    let mut rows = Vec::new();
    for node in nodes {
        let text = match usable_report(pin, node)
            .and_then(|report| Ok((report, report.installation.required_task(action)?)))
        {
            Ok((report, work)) => {
                plan.hosts
                    .insert(node.name.clone(), TargetHost { id: report.id.clone(), control_plane: node.control_plane });
                plan.has_work |= work != HostTask::Nothing;
                let running = version_of(&report.installation.release);
                let is_older = matches!(work, HostTask::Apply { version, .. } if sort_key(version) < sort_key(running));
                plan.is_downgrade |= is_older;
                plan.without_wireguard
                    .extend((encrypts && report.installation.lacks_wireguard).then(|| node.name.clone()));
                let text = if is_older { "DOWNGRADE: " } else { "" }.to_owned() + &describe(&work);
                text + if node.not_ready_since.is_some() { " (not Ready now)" } else { "" }
            }
            Err(reason) => {
                plan.blockers.extend(node.control_plane.map(|_| node.name.clone()));
                format!("SKIP: {reason}")
            }
        };
        rows.push([node.name.clone(), node.role().to_owned(), release(node), printable(&text)]);
    }
    RolloutPlan { table: table::render(["NODE", "ROLE", "RELEASE", "PLAN"], rows.into_iter()), ..plan }
}

/// Whether a release has an older package than `other`.
pub fn is_older_release(release: &str, other: &str) -> bool {
    sort_key(version_of(release)) < sort_key(version_of(other))
}

/// Orders versions by their numbers. A hyphen or a tilde starts a pre-release, which comes before the release.
fn sort_key(version: &str) -> Vec<i128> {
    const PRE_RELEASE: i128 = -2;
    const END_OF_VERSION: i128 = -1;
    let mut key = Vec::new();
    for (index, part) in version.split(['-', '~']).enumerate() {
        key.extend((index > 0).then_some(PRE_RELEASE));
        key.extend(part.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse::<i128>().ok()));
    }
    key.push(END_OF_VERSION);
    key
}

fn enables_wireguard(config: &str) -> bool {
    let parse = |document: String| daemon::config::yaml::<Value>(&document).ok();
    yaml::documents(config).into_iter().filter_map(parse).any(|document| document["podnet"]["mode"] == "wireguard")
}

fn describe(work: &HostTask<'_>) -> String {
    match work {
        HostTask::Nothing => "nothing to do".to_owned(),
        HostTask::Move { to } => format!("move to Kubernetes {to}"),
        HostTask::Reboot { if_required: false } => "reboot".to_owned(),
        HostTask::Reboot { if_required: true } => "reboot if its operating system asks for it".to_owned(),
        HostTask::Rollback { to } => format!("roll back to {to}"),
        HostTask::Apply { package, version, config } => {
            let settings = if config.is_some() { " with the new configuration" } else { "" };
            match package {
                Some(package) => {
                    format!("install the {} {} of {version}{settings}", package.architecture, package.format)
                }
                None => format!("restart the installed version {version}{settings}"),
            }
        }
    }
}

/// Combines inspected packages and their versions with a configuration file.
pub fn build_change(inspected: Vec<(Package, String)>, config: Option<&str>) -> anyhow::Result<ReleaseChange> {
    let mut change =
        ReleaseChange { config: config.map(cluster_wide_documents).transpose()?, ..ReleaseChange::default() };
    for (package, version) in inspected {
        let first = change.version.get_or_insert_with(|| version.clone());
        ensure!(*first == version, "the packages have different versions: {first} and {version}");
        let Package { format, architecture, .. } = &package;
        let is_repeated = change.packages.iter().any(|one| one.format == *format && one.architecture == *architecture);
        ensure!(!is_repeated, "more than one {architecture} {format} was given");
        change.packages.push(package);
    }
    Ok(change)
}

/// Leaves out an InitConfiguration: it describes one host and can hold tokens, and every node can read the order.
fn cluster_wide_documents(text: &str) -> anyhow::Result<String> {
    ensure!(text.len() <= MAX_CONFIG_BYTES, "the configuration is larger than {} KiB", MAX_CONFIG_BYTES >> 10);
    let mut kept = Vec::new();
    for document in yaml::documents(text) {
        let value: Value = daemon::config::yaml(&document)
            .map_err(|error| anyhow::anyhow!("invalid configuration: {}", error.without_snippet()))?;
        match value["kind"].as_str().unwrap_or_default() {
            "InitConfiguration" => {}
            kind if SHARED_KINDS.contains(&kind) => kept.push(document.trim_start_matches('\n').to_owned()),
            kind => {
                bail!("the configuration has kind {kind:?}, but only {} apply to all hosts", SHARED_KINDS.join(", "))
            }
        }
    }
    ensure!(!kept.is_empty(), "the configuration has none of {}", SHARED_KINDS.join(", "));
    Ok(kept.join("---\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::PackageFormat;
    use crate::order::tests::key;
    use crate::report::tests::{installation, upgrade};

    #[test]
    fn hosts_that_cannot_take_part_are_named_and_left_out() -> anyhow::Result<()> {
        let node = |name: &str, seed, format| {
            let installation = installation(format, "amd64", "1");
            let report =
                Some(HostReport { pin: key(seed).trust_anchor("c").ok(), installation, ..HostReport::default() });
            Node { name: name.into(), report, ..Node::default() }
        };
        let nodes = [
            Node { control_plane: Some([192, 0, 2, 1].into()), ..node("rpm", 1, PackageFormat::Rpm) },
            node("fits", 1, PackageFormat::Tarball),
            node("other", 2, PackageFormat::Tarball),
            Node { report: None, ..node("out", 1, PackageFormat::Tarball) },
            Node { kubelet_version: "\x1b+coxswain".into(), ..node("old", 1, PackageFormat::Tarball) },
        ];
        let plan = plan_rollout(&key(1).trust_anchor("c")?, &upgrade("2"), &nodes);
        assert_eq!(Vec::from_iter(plan.hosts.keys()), ["fits"]);
        assert_eq!(plan.blockers, ["rpm"]);
        let expected = [".rpm of 2", "install the amd64 tarball", "another key", "not opted in", "older release"];
        for (line, expected) in plan.table.lines().skip(1).zip(expected) {
            assert!(line.contains(expected) && !line.contains('\x1b'), "{line}");
        }
        assert!(plan.has_work && !plan_rollout(&key(1).trust_anchor("c")?, &upgrade("1"), &nodes).has_work);
        Ok(())
    }

    fn plan_for(installation: crate::report::Installation, action: &RolloutAction) -> RolloutPlan {
        let pin = key(1).trust_anchor("c").expect("a pin");
        let report = Some(HostReport { pin: Some(pin.clone()), installation, ..HostReport::default() });
        plan_rollout(&pin, action, &[Node { name: "n".into(), report, ..Node::default() }])
    }

    #[test]
    fn an_older_version_is_a_downgrade() {
        let ascending = ["0.2.0-rc.1", "0.2.0-rc.2", "0.2.0", "0.2.0+9.1", "0.2.0+10.0", "0.9", "0.10", "2"];
        for (from, running) in ascending.iter().enumerate() {
            for (to, version) in ascending.iter().enumerate() {
                let mut installation = installation(PackageFormat::Tarball, "amd64", running);
                installation.release = format!("{running}-0a0a0a0a");
                let plan = plan_for(installation, &upgrade(version));
                let found = (plan.is_downgrade, plan.table.contains("DOWNGRADE"));
                assert_eq!(found, (to < from, to < from), "{running} to {version}");
            }
        }
    }

    #[test]
    fn hosts_without_wireguard_are_named_before_encryption_is_ordered() {
        for (mode, lacks, expected) in [("wireguard", true, 1), ("wireguard", false, 0), ("vxlan", true, 0)] {
            let config =
                format!("kind: KubeletConfiguration\n---\nkind: ClusterConfiguration\npodnet: {{mode: {mode}}}");
            let mut installation = installation(PackageFormat::Tarball, "amd64", "1");
            installation.lacks_wireguard = lacks;
            let plan = plan_for(
                installation,
                &RolloutAction::Apply(ReleaseChange { config: Some(config), ..ReleaseChange::default() }),
            );
            assert_eq!(plan.without_wireguard.len(), expected, "{mode} {lacks}");
        }
    }

    #[test]
    fn packages_must_have_one_version_and_differ_in_format_or_architecture() {
        let package = |architecture: &str, version: &str| {
            let package =
                Package { format: PackageFormat::Deb, architecture: architecture.into(), sha256: "".into(), size: 0 };
            (package, version.to_owned())
        };
        for (architecture, version, is_valid) in [("arm64", "2", true), ("arm64", "3", false), ("amd64", "2", false)] {
            assert_eq!(
                build_change(vec![package("amd64", "2"), package(architecture, version)], None).is_ok(),
                is_valid
            );
        }
    }

    #[test]
    fn only_documents_for_all_hosts_enter_the_order() -> anyhow::Result<()> {
        let init = "kind: InitConfiguration\ncertificateKey: sesame\n";
        let shared = "kind: ClusterConfiguration\n---\nkind: KubeletConfiguration\n";
        assert_eq!(cluster_wide_documents(&format!("{init}---\n{shared}"))?, shared);
        assert!([init, "kind: JoinConfiguration", "a: ["].iter().all(|text| cluster_wide_documents(text).is_err()));
        Ok(())
    }
}
