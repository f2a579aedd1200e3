//! Cluster-wide registry settings, against the two registries that `registries.sh` runs on a host outside the cluster.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};

use super::founding::{CONFIGURATION, INIT};
use super::machines::{Hosts, address};
use crate::cluster::contains;

const SERVER: &str = "node-2";
const NODES: [&str; 2] = ["cp-1", "node-1"];
const FILE: &str = "/mnt/shared/registries/settings.yaml";
const STATUS: &str = "kubeadm registries status";
const JOIN: &str = "kubeadm token create --print-join-command";
/// Like Debian's configuration, this one has no `config_path`.
const NO_CONFIG_PATH: &str = "sed -i /registry/d /etc/containerd/config.toml; systemctl restart containerd";
const HAND_WRITTEN: &str =
    "mkdir -p /etc/containerd/certs.d/own.test; echo '# mine' >/etc/containerd/certs.d/own.test/hosts.toml";
const SHOW_FILES: &str = "cd /etc/containerd; find . -type f -printf '%p %m\\n' -exec cat {} ';'";

fn is_skipped() -> bool {
    let is_skipped = std::env::var_os("COXSWAIN_DOCKER_REGISTRY").is_none();
    if is_skipped {
        println!("SKIPPED: COXSWAIN_DOCKER_REGISTRY is not set; run hack/test hosts registries");
    }
    is_skipped
}

fn write_settings(h: &Hosts, origin_password: &str) -> anyhow::Result<()> {
    let server = address(SERVER);
    let text = format!(
        "registries:
  '*': {{mirrors: ['https://{server}:5002']}}
  own.test: {{insecure: true}}
  {server}:5001: {{caFile: ca.crt, username: origin-user, password: '{origin_password}'}}
  {server}:5002: {{caFile: ca.crt, certFile: client.crt, keyFile: client.key, username: mirror-user, password: mirror-sesame}}\n"
    );
    Ok(fs::write(h.shared().join("registries/settings.yaml"), text)?)
}

/// Starts two pods on the worker: one pulls from the registry that its image names, and one through the mirror.
fn pull_on_worker(h: &Hosts, name: &str) -> anyhow::Result<()> {
    let run = "kubectl run --image-pull-policy Always --overrides '{\"spec\": {\"nodeName\": \"node-1\"}}'";
    let origin = format!("{}:5001/private/web:v1", address(SERVER));
    h.sh(
        "cp-1",
        &format!(
            "{run} {name}-origin --image {origin}; {run} {name}-mirror --image coxswain/web:v1
            kubectl wait --for condition=Ready --timeout 120s pod/{name}-origin pod/{name}-mirror"
        ),
    )
    .map(drop)
}

/// Checks the output of `init` or `join`. Without the settings, it reports that it cannot pull the pause image.
fn check_setup(output: &str) -> anyhow::Result<()> {
    contains(output, &["[registries] applied, but kept your own /etc/containerd/certs.d/own.test"])?;
    ensure!(!["cannot pull", "warning", "sesame"].iter().any(|text| output.contains(text)), "{output}");
    Ok(())
}

fn check_secrecy(h: &Hosts, host: &str) -> anyhow::Result<()> {
    let journal = h.sh(host, "journalctl --no-pager")?;
    ensure!(journal.contains("containerd") && !journal.contains("sesame"), "the journal of {host} has a password");
    let holders = "grep -rlIs -e -sesame -e 'BEGIN PRIVATE KEY' /etc/containerd /etc/kubernetes /opt/coxswain /var/log";
    let modes = h.sh(host, &format!("{holders} | xargs stat -c '%a %n'"))?;
    ensure!(modes.contains("config.toml") && modes.lines().all(|line| line.starts_with("600 ")), "{modes}");
    Ok(())
}

pub fn registries_reach_hosts_before_their_first_pull(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() {
        return Ok(());
    }
    h.clear()?;
    h.package("1")?;
    let dir = h.shared().join("registries");
    fs::create_dir_all(&dir)?;
    fs::copy(std::env::var("COXSWAIN_DOCKER_REGISTRY")?, dir.join("docker-registry"))?;
    fs::write(dir.join("registries.sh"), include_str!("registries.sh"))?;
    fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    write_settings(h, "origin-sesame")?;
    h.boot(SERVER)?;
    h.sh(SERVER, &format!("bash /mnt/shared/registries/registries.sh start {}", address(SERVER)))?;
    for host in NODES {
        h.provision(host)?;
        h.sh(host, &format!("{NO_CONFIG_PATH}; {HAND_WRITTEN}; ({SHOW_FILES}) >/root/files-before"))?;
    }
    let init = format!("{INIT} --registries {FILE}");
    let dry_run = h.sh("cp-1", &format!("{init} --dry-run; kubeadm registries apply --dry-run {FILE}"))?;
    ensure!(dry_run.contains("client certificate") && !dry_run.contains("sesame"), "{dry_run}");
    let output = h.sh("cp-1", &init)?;
    check_setup(&output)?;
    check_setup(&h.sh("node-1", output.lines().last().context("it prints how to join")?)?)?;
    pull_on_worker(h, "first")?;
    h.awaits("cp-1", STATUS)?;
    contains(&h.awaits("node-1", "kubeadm doctor")?, &["ok    Registries        applied"])?;
    let warnings = h.sh("node-1", "systemd-analyze verify --man=no kube-registries.service")?;
    ensure!(warnings.is_empty(), "{warnings}");
    Ok(())
}

pub fn registries_rotate_a_credential_from_one_place(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() {
        return Ok(());
    }
    let password = r#"new-sesame "\ #"#;
    h.sh(SERVER, &format!("bash /mnt/shared/registries/registries.sh password origin '{password}'"))?;
    h.sh(
        "cp-1",
        &format!("kubectl run stale --image-pull-policy Always --image {}:5001/private/web:v1", address(SERVER)),
    )?;
    h.awaits("cp-1", "kubectl events --for pod/stale | grep '401 Unauthorized'")?;
    write_settings(h, password)?;
    h.sh("cp-1", &format!("kubectl delete pod stale --wait=false; kubeadm registries apply {FILE}"))?;
    h.awaits("cp-1", STATUS)?;
    pull_on_worker(h, "rotated")?;
    h.sh("cp-1", "test $(kubectl get pod first-origin -o jsonpath={..restartCount}) = 0")?;

    // Applying the same settings again leaves containerd running.
    let pid = "$(systemctl show -P MainPID containerd)";
    h.sh("node-1", &format!("before={pid}; kubeadm registries sync; test $before = {pid}")).map(drop)
}

pub fn registries_show_credentials_only_to_nodes_and_their_own_host(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() {
        return Ok(());
    }
    let visible = h.sh(
        "cp-1",
        &format!("kubectl get configmaps,nodes,events -A -o yaml; kubeadm config print current; {STATUS}"),
    )?;
    ensure!(!visible.contains("sesame"), "an object or a command shows a password");
    NODES.into_iter().try_for_each(|host| check_secrecy(h, host))?;
    // The mirror was asked for the origin's image. A registry logs the name of each user that it rejects.
    let [origin, mirror] = ["origin", "mirror"].map(|unit| h.sh(SERVER, &format!("journalctl --no-pager -u {unit}")));
    let (origin, mirror) = (origin?, mirror?);
    contains(&origin, &["error authenticating user \\\"origin-user"])?;
    contains(&mirror, &["/v2/private/web/manifests/v1"])?;
    ensure!(!mirror.contains("origin-user") && !origin.contains("mirror-user"), "credentials went to another host");

    let may = |verb: &str, group: &str| {
        let who = format!("--as someone --as-group {group}");
        h.sh("cp-1", &format!("kubectl auth can-i {verb} secret/kubeadm-registries -n kube-system {who} || true"))
    };
    let answers = [
        may("get", "system:nodes")?,
        may("patch", "system:nodes")?,
        may("get", "system:bootstrappers:kubeadm:default-node-token")?,
    ];
    ensure!(answers[0].starts_with("yes") && answers[1..].iter().all(|answer| answer.starts_with("no")), "{answers:?}");
    Ok(())
}

pub fn registries_keep_their_settings_until_they_are_removed(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() {
        return Ok(());
    }
    let before = h.sh("node-1", SHOW_FILES)?;
    let patch = r#"'{"stringData": {"registries.json": "{\"../escaped\": {}}"}}'"#;
    h.sh("cp-1", &format!("kubectl -n kube-system patch secret kubeadm-registries -p {patch}"))?;
    h.awaits("node-1", "(kubeadm doctor || true) | grep 'FAIL  Registries.*invalid registry'")?;
    h.sh("cp-1", "kubectl -n kube-system delete secret kubeadm-registries")?;
    contains(&h.refused("node-1", "kubeadm doctor")?, &["keeps its last settings"])?;
    ensure!(h.sh("node-1", &format!("kubeadm registries sync; {SHOW_FILES}"))? == before, "the node's files changed");

    h.sh("cp-1", "kubeadm registries apply <(echo 'registries: {}')")?;
    h.awaits("cp-1", STATUS)?;
    NODES
        .into_iter()
        .try_for_each(|host| h.sh(host, &format!("{SHOW_FILES} | diff /root/files-before -")).map(drop))?;
    h.sh("cp-1", &format!("kubeadm registries apply {FILE}"))?;
    h.awaits("cp-1", STATUS)?;
    pull_on_worker(h, "again")
}

pub fn registries_are_removed_by_reset(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() { Ok(()) } else { reset_worker(h) }
}

fn reset_worker(h: &Hosts) -> anyhow::Result<()> {
    h.sh("node-1", &format!("kubeadm reset -f; {SHOW_FILES} | diff /root/files-before -; ctr version"))?;
    h.sh("cp-1", "kubectl delete pods --all --force; kubectl delete node node-1").map(drop)
}

/// Joins the worker with each containerd in `COXSWAIN_CONTAINERDS`, and with that release's default configuration.
pub fn registries_work_with_newer_containerds(h: &Hosts) -> anyhow::Result<()> {
    if is_skipped() {
        return Ok(());
    }
    let dirs = std::env::var_os("COXSWAIN_CONTAINERDS").context("COXSWAIN_CONTAINERDS is not set")?;
    for (index, dir) in std::env::split_paths(&dirs).enumerate() {
        join_with_containerd(h, &dir, &format!("newer-{index}")).with_context(|| dir.display().to_string())?;
    }
    h.clear()
}

fn join_with_containerd(h: &Hosts, dir: &Path, name: &str) -> anyhow::Result<()> {
    let plugins = host_setup::cni::find_plugin_dir().context("the CNI plugins are not installed")?;
    let edits = format!(
        "s|/opt/cni/bin|{}|; s|[a-z0-9.]*/pause:[0-9.]*|coxswain.test/pause:3.10|; /restrict_oom/s/false/true/",
        plugins.display()
    );
    h.power_off("node-1")?;
    h.wipe("node-1")?;
    h.provision("node-1")?;
    h.sh(
        "node-1",
        &format!(
            "systemctl stop containerd; cp {}/* /usr/bin/; containerd config default | sed '{edits}' >/etc/containerd/config.toml
            systemctl start containerd; {HAND_WRITTEN}; ({SHOW_FILES}) >/root/files-before",
            dir.display()
        ),
    )?;
    check_setup(&h.sh("node-1", &h.sh("cp-1", JOIN)?)?)?;
    pull_on_worker(h, name)?;
    h.awaits("cp-1", STATUS)?;
    check_secrecy(h, "node-1")?;
    // Docker's package has a configuration without a version.
    h.sh(
        "node-1",
        "cd /etc/containerd; mv config.toml /root/; echo 'disabled_plugins = []' >config.toml; kubeadm registries sync
        containerd config dump | grep origin-user; test $(stat -c %a config.toml) = 600; mv /root/config.toml .",
    )?;
    reset_worker(h)
}
