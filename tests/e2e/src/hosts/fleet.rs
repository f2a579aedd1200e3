//! `kubeadm fleet`. In the first story `cp-1` and `node-1` are installed from the tarball, and `node-2` from the .deb.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, bail, ensure};

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES, join, well};
use super::load;
use super::machines::{Hosts, address};
use crate::cluster::{PATIENCE, contains, eventually};

const CP: &str = "cp-1";
const HOSTS: [&str; 3] = [CP, "node-1", "node-2"];
const TARBALL: &str = "/mnt/shared/coxswain-2-linux-*.tar.gz";
const DEB: &str = "/mnt/shared/coxswain_2_*.deb";
const STATUS: &str = "kubeadm fleet status";
const ORDER: &str = "kubectl -n kube-system get configmap kubeadm-fleet -o json";
const STATE: &str = "/opt/coxswain/fleet/agent/state.json";
const MAX_PODS: &str = "grep 'maxPods.: 77' /opt/coxswain/current/kubelet.yaml";
const CONTAINERS: &str = "kubectl get pods -l app=kept -o jsonpath='{..containerID} {..restartCount}'";

/// Replaces the two large programs that no node runs, because every host keeps several copies of a package.
fn package(h: &Hosts, format: &str, version: &str) -> anyhow::Result<()> {
    let programs = tempfile::tempdir()?;
    for entry in std::fs::read_dir(h.cluster.bin())? {
        let (entry, stand_in) = (entry?, PathBuf::from("/bin/true"));
        let is_unused = entry.file_name() == "coxswain" || entry.file_name() == "kube-dashboard";
        let target = if is_unused { stand_in } else { entry.path().canonicalize()? };
        std::os::unix::fs::symlink(target, programs.path().join(entry.file_name()))?;
    }
    let mut command = Command::new(h.cluster.root().join("hack/package"));
    command.args(["--format", format, "--version", version, "--out"]).arg(h.shared()).arg("--bin").arg(programs.path());
    let output = command.output()?;
    ensure!(output.status.success(), "hack/package failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Waits until a line of `kubeadm fleet status` matches.
fn shows(h: &Hosts, pattern: &str) -> anyhow::Result<String> {
    let script = format!("sleep 1; status=$({STATUS}); echo \"$status\"; grep -qE '{pattern}' <<<\"$status\"");
    eventually(10 * PATIENCE, || h.sh(CP, &script))
}

fn completes(h: &Hosts) -> anyhow::Result<()> {
    contains(&shows(h, "is complete|has stopped")?, &["is complete"])
}

/// Checks the program of every daemon, and of the agent.
fn runs(h: &Hosts, hosts: &[&str], version: &str) -> anyhow::Result<()> {
    let script = format!(
        "for unit in kube-fleet $(basename -s .env /opt/coxswain/current/*.env); do
            readlink /proc/$(systemctl show -P MainPID $unit)/exe | grep ^/opt/coxswain/{version}-
        done"
    );
    hosts.iter().try_for_each(|host| h.awaits(host, &script).map(drop))
}

/// Cuts a host's power while its daemons run two releases.
fn power_off_midway(h: &Hosts, host: &str) -> anyhow::Result<()> {
    let script = "timeout 50 sh -c 'until [ -L /opt/coxswain/left ] && readlink /opt/coxswain/current | grep ^2-; do
        sleep 0.1; done'; systemctl kill --signal=STOP kube-fleet-step; test -L /opt/coxswain/left";
    eventually(10 * PATIENCE, || h.sh(host, script))?;
    h.power_off(host)
}

pub fn fleet_hosts_opt_in_and_the_plan_names_the_others(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    std::fs::copy(h.cluster.root().join("deploy/install.sh"), h.shared().join("install.sh"))?;
    package(h, "all", "1")?;
    for host in [CP, "node-1"] {
        h.boot(host)?;
        h.sh(host, "sh /mnt/shared/install.sh --node /mnt/shared/coxswain-1-linux-*.tar.gz")?;
    }
    h.provision("node-2")?;
    h.sh(CP, "rm /mnt/shared/coxswain[-_]1[-_]*")?;
    package(h, "all", "2")?;
    let older_join = h.sh(CP, &format!("{INIT} | tail -n 1"))?;
    contains(&h.refused(CP, STATUS)?, &["has not opted in"])?;
    let enable = h.sh(CP, "kubeadm fleet init | tail -n 1")?;
    ensure!(h.sh(CP, "kubeadm fleet init | tail -n 1")? == enable, "a second init changed the key");
    join(h, "node-1", CP)?;
    h.sh("node-2", &format!("{older_join}\ntest ! -e /opt/coxswain/fleet"))?;
    h.sh(CP, DEPLOY)?;
    shows(h, "node-1 .* Idle")?;
    let plan = || h.sh(CP, &format!("kubeadm fleet apply --dry-run {TARBALL}"));
    contains(&plan()?, &["tarball of 2", "SKIP: it has not opted in"])?;
    h.sh("node-2", &enable)?;
    shows(h, "node-2 .* Idle")?;
    contains(&plan()?, &["SKIP: it has version 1 installed", ".deb of 2"])?;
    contains(&h.refused(CP, &format!("kubeadm fleet apply {TARBALL}"))?, &["nothing was ordered"])?;
    h.refused(CP, ORDER)?;
    let warnings = h.sh(CP, "systemd-analyze verify --man=no kube-fleet.service kube-fleet-step.service")?;
    ensure!(warnings.is_empty(), "{warnings}");
    Ok(())
}

pub fn fleet_is_upgraded_and_rolled_back_without_a_pod_restart(h: &Hosts) -> anyhow::Result<()> {
    // Settings in the ConfigMap are not signed, so no host may take them.
    let stored = "kubectl -n kube-system get configmap kubeadm-config -o yaml";
    h.sh(
        CP,
        &format!(
            r"{stored} | sed 's/^\( *\)failSwapOn.*/&\n\1maxPods: 77/' | kubectl replace -f - ; {stored} | grep maxPods"
        ),
    )?;
    let before = h.sh(CP, CONTAINERS)?;
    load::during(&h.kubeconfig(CP), || {
        h.sh(CP, &format!("kubeadm fleet apply --yes --no-wait --batch-size 2 {TARBALL} {DEB}"))?;
        completes(h)
    })?;
    runs(h, &HOSTS, "2")?;
    HOSTS.into_iter().try_for_each(|host| h.refused(host, MAX_PODS).map(drop))?;
    h.sh(CP, &format!("{stored} | sed /maxPods/d | kubectl replace -f -; ls /var/lib/kubeadm/snapshots/upgrade-*"))?;
    contains(&h.sh(CP, &format!("kubeadm fleet apply --yes {TARBALL}"))?, &["No host has anything to do"])?;

    let output = h.sh(CP, "echo y | kubeadm fleet rollback --batch-size 2")?;
    contains(&output, &["roll back to 1-", "[fleet] cp-1: Running", "The rollback is complete"])?;
    runs(h, &HOSTS, "1")?;
    h.awaits(CP, &format!("{SERVES}; test -s /var/lib/kubeadm/snapshots/before-rollback.tar"))?;
    ensure!(h.sh(CP, CONTAINERS)? == before, "a container was restarted");
    Ok(())
}

pub fn fleet_survives_hosts_that_lose_power_midway(h: &Hosts) -> anyhow::Result<()> {
    h.sh(CP, &format!("kubeadm fleet apply --yes --no-wait --host-timeout 30s {TARBALL} {DEB}"))?;
    power_off_midway(h, CP)?;
    h.boot(CP)?;
    power_off_midway(h, "node-1")?;
    contains(&shows(h, "node-2 .* Done|has stopped")?, &["is in progress", "(not Ready)"])?;
    h.boot("node-1")?;
    completes(h)?;
    runs(h, &HOSTS, "2")?;
    well(h)
}

pub fn fleet_refuses_a_corrupt_tarball(h: &Hosts) -> anyhow::Result<()> {
    h.sh(CP, &format!("head -c 10M {TARBALL} >/root/short.tar.gz"))?;
    contains(&h.refused(CP, "kubeadm fleet apply --yes /root/short.tar.gz")?, &["truncated or corrupt"])?;

    // The copy that the control plane serves is damaged before the one host that needs it asks for it.
    h.sh("node-1", "kubeadm upgrade rollback")?;
    shows(h, "node-1 +worker +1-[0-9a-f]+ +[A-Z]")?;
    h.sh("node-1", "systemctl stop kube-fleet")?;
    let apply = format!("kubeadm fleet apply --yes --no-wait {TARBALL}");
    let stored = format!("/opt/coxswain/fleet/agent/packages/$(head -c 64 {TARBALL}.sha256)");
    h.sh(CP, &format!("{apply}; echo damage | dd of={stored} bs=1 seek=4096 conv=notrunc"))?;
    h.sh("node-1", "systemctl start kube-fleet")?;
    shows(h, "node-1 .* Fetching.*SHA-256 does not match")?;
    runs(h, &["node-1"], "1")?;
    contains(&h.refused(CP, &apply)?, &["an order is in progress"])?;
    contains(&h.sh(CP, &format!("kubeadm fleet cancel; {STATUS}"))?, &["was cancelled"])?;
    h.awaits(CP, &format!("test ! -e {stored}"))?;
    h.sh(CP, &apply)?;
    completes(h)?;
    runs(h, &HOSTS, "2")
}

pub fn fleet_is_reconfigured_after_a_drain_that_respects_budgets(h: &Hosts) -> anyhow::Result<()> {
    let apply = "kubeadm fleet apply --yes --no-wait --drain --config /root/new.yaml";
    h.sh(CP, "kubeadm config print current | sed 's/^clusterName:/clusterNam:/' >/root/new.yaml")?;
    contains(&h.refused(CP, apply)?, &["unknown field"])?;
    h.sh(CP, r"kubeadm config print current | sed 's/^failSwapOn.*/&\nmaxPods: 77/' >/root/new.yaml")?;
    h.awaits(CP, SERVES)?;
    let before = h.sh(CP, CONTAINERS)?;
    h.sh(CP, "kubectl create poddisruptionbudget kept --selector app=kept --min-available 1")?;
    contains(&h.sh(CP, apply)?, &["maxPods", "with the new configuration"])?;
    contains(&shows(h, "draining.*disruption budget|is complete|has stopped")?, &["is in progress"])?;
    h.sh(CP, "kubectl get nodes | grep SchedulingDisabled")?;
    ensure!(h.sh(CP, CONTAINERS)? == before, "the budget was ignored");
    h.sh(CP, "kubectl delete poddisruptionbudget kept")?;
    completes(h)?;
    HOSTS.into_iter().try_for_each(|host| h.sh(host, MAX_PODS).map(drop))?;
    h.refused(CP, "kubectl get nodes | grep SchedulingDisabled")?;
    h.awaits(CP, &format!("{SERVES}; kubectl -n kube-system get configmap kubeadm-config -o yaml | grep maxPods"))?;
    ensure!(h.sh(CP, CONTAINERS)? != before, "the pod was not evicted");
    Ok(())
}

pub fn fleet_refuses_forged_and_replayed_orders(h: &Hosts) -> anyhow::Result<()> {
    // The reconfiguration, with the turns of all hosts.
    h.sh(
        CP,
        &format!(
            "{ORDER} | grep -vE '\"(resourceVersion|uid)\":' | sed 's/\\(\"namespace\": .*\\),$/\\1/' >/root/old.json"
        ),
    )?;
    h.sh(CP, "kubeadm fleet rollback --yes --no-wait --batch-size 2")?;
    completes(h)?;

    // A host that opts in later has recorded no sequence number.
    let enable = h.sh(CP, "kubeadm fleet init | tail -n 1")?;
    h.sh("node-2", "kubeadm fleet disable")?;
    h.sh(CP, "kubectl replace -f /root/old.json")?;
    h.sh("node-2", &enable)?;
    ["cp-1", "node-1"].into_iter().try_for_each(|host| shows(h, &format!("{host} .* Refused.*is older")).map(drop))?;
    h.awaits("node-2", &format!("grep maxPods {STATE}; grep 'phase.: .Idle' {STATE}"))?;

    h.sh(CP, r#"sed 's/sequence\\":/&9/' /root/old.json | kubectl replace -f -"#)?;
    HOSTS.into_iter().try_for_each(|host| shows(h, &format!("{host} .* Refused.*not signed")).map(drop))?;
    h.sh(CP, "printf %064d 1 >/root/other.key")?;
    contains(&h.refused(CP, "kubeadm fleet cancel --key /root/other.key")?, &["not the key"])?;

    for path in ["/api/v1/namespaces/kube-system/configmaps/kubeadm-fleet", "/api/v1/nodes/node-2"] {
        h.sh(CP, &format!("kubectl get --raw {path} >/mnt/shared/object.json"))?;
        let write = format!(
            "kubectl --kubeconfig /etc/kubernetes/kubelet.conf replace --raw {path} -f /mnt/shared/object.json"
        );
        contains(&h.refused("node-1", &write)?, &["Forbidden"])?;
    }
    let anonymous = format!("curl -sSk --max-time 20 https://{}:10247", address(CP));
    contains(&h.refused("node-1", &anonymous)?, &["certificate required"])?;
    HOSTS.into_iter().try_for_each(|host| h.refused(host, MAX_PODS).map(drop))
}

pub fn fleet_stops_at_a_kubelet_that_cannot_start(h: &Hosts) -> anyhow::Result<()> {
    h.sh(
        CP,
        &format!(
            "mkdir /root/broken; cd /root/broken; tar -xf {TARBALL} --strip-components 1
            cp /bin/false kubelet; echo 3 >version
            cut -c 67- SHA256SUMS | xargs -d '\\n' sha256sum >../sums; mv ../sums SHA256SUMS
            cd ..; tar -c broken | gzip -1 >broken.tar.gz; rm -r broken"
        ),
    )?;
    h.awaits(CP, SERVES)?;
    let before = h.sh(CP, CONTAINERS)?;
    h.sh(CP, "kubeadm fleet apply --yes --no-wait /root/broken.tar.gz")?;
    let status = shows(h, "is complete|has stopped")?;
    contains(&status, &["because cp-1 failed", "was rolled back to 2-", "kubelet failed to start"])?;
    h.refused(CP, &format!("{STATUS} --wait"))?;
    runs(h, &HOSTS, "2")?;
    h.sh("node-1", "grep -x 2 /usr/local/lib/coxswain/version")?;
    contains(&h.sh(CP, "kubeadm fleet rollback --yes")?, &["No host has anything to do"])?;
    ensure!(h.sh(CP, CONTAINERS)? == before, "a container was restarted");
    well(h)?;
    h.sh("node-1", "kubeadm reset --force; test ! -e /opt/coxswain")?;
    h.refused("node-1", "systemctl is-active kube-fleet").map(drop)
}

/// Starts at the last package in `COXSWAIN_RELEASE`.
pub fn fleet_of_three_control_planes_from_the_last_release(h: &Hosts) -> anyhow::Result<()> {
    const ALL: [&str; 3] = [CP, "cp-2", "cp-3"];
    let releases = std::env::var("COXSWAIN_RELEASE").context("run hack/test hosts")?;
    h.clear()?;
    std::fs::copy(releases.rsplit(':').next().unwrap_or_default(), h.shared().join("coxswain_0_any.deb"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    for host in ALL {
        h.boot(host)?;
        h.install(host, "0")?;
        if host == CP { h.sh(host, INIT).map(drop) } else { join(h, host, CP) }?;
    }
    h.sh(CP, &format!("kubectl taint nodes --all node-role.kubernetes.io/control-plane-; {DEPLOY}"))?;
    let before = h.sh(CP, CONTAINERS)?;
    package(h, "deb", "1")?;
    ALL.into_iter().try_for_each(|host| h.install(host, "1"))?;
    contains(&h.refused(CP, "kubeadm fleet init")?, &["runs an older release"])?;
    ALL.into_iter().try_for_each(|host| h.sh(host, "kubeadm upgrade apply").map(drop))?;
    h.sh(CP, "rm /mnt/shared/coxswain_[01]_*.deb")?;
    package(h, "deb", "2")?;
    let enable = h.sh(CP, "kubeadm fleet init | tail -n 1")?;
    let apply = format!("kubeadm fleet apply --yes --no-wait {DEB}");
    contains(&h.refused(CP, &apply)?, &["every control-plane node must take part"])?;
    ALL[1..].iter().try_for_each(|host| h.sh(host, &enable).map(drop))?;
    ALL.into_iter().try_for_each(|host| shows(h, &format!("{host} .* Idle")).map(drop))?;

    // The host that gave the order is lost after its turn. The others need its vote, so they wait for it.
    load::unharmed(&h.kubeconfig("cp-3"), || {
        h.sh(CP, &apply)?;
        shows(h, "cp-2 .* Running|has stopped").map(drop)
    })?;
    h.power_off(CP)?;
    eventually(10 * PATIENCE, || h.sh("cp-3", &format!("sleep 1; {STATUS} | grep 'cp-1 .*(not Ready)'")))?;
    runs(h, &["cp-3"], "1")?;
    h.boot(CP)?;
    h.awaits(CP, "kubectl get --raw /readyz")?;
    load::unharmed(&h.kubeconfig(CP), || completes(h))?;
    runs(h, &ALL, "2")?;
    h.awaits(CP, SERVES)?;
    if h.sh(CP, "kubectl get pods -l app=kept -o jsonpath={..nodeName}")? != CP && h.sh(CP, CONTAINERS)? != before {
        bail!("a container was restarted");
    }
    well(h)
}
