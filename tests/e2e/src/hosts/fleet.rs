//! `kubeadm fleet`, in one story on five hosts. They start at the last release without it, which has version 0 here.
//! This build is packaged as versions 1 and 2.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES, join, well};
use super::load;
use super::machines::{Hosts, NAMES, address};
use crate::cluster::{PATIENCE, contains, eventually};

/// The commit of release 0.2.0.
const OLD_RELEASE: &str = "5fa2c5be";
const CP: &str = "cp-1";
const CONTROL_PLANES: [&str; 3] = [CP, "cp-2", "cp-3"];
/// The other hosts are installed from the tarball.
const DEB_HOSTS: [&str; 2] = ["cp-3", "node-2"];
const TARBALL: &str = "/mnt/shared/coxswain-2-linux-*.tar.gz";
const DEB: &str = "/mnt/shared/coxswain_2_*.deb";
const STATUS: &str = "kubeadm fleet status";
const ORDER: &str = "kubectl -n kube-system get configmap kubeadm-fleet -o json";
const STATE: &str = "/opt/coxswain/fleet/agent/state.json";
const MAX_PODS: &str = "grep 'maxPods.: 77' /opt/coxswain/current/kubelet.yaml";
const KEPT: &str = "kubectl get pods -l app=kept -o jsonpath='{..containerID} {..restartCount}'";
const DAEMON_SET: &str = "kubectl apply -f - <<END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: everywhere}
spec:
  selector: {matchLabels: {app: everywhere}}
  template:
    metadata: {labels: {app: everywhere}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: web, image: 'coxswain/web:v1'}]
END
kubectl rollout status daemonset/everywhere --timeout=90s";

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Writes the tarball and the .deb of this build, in which the `broken` programs exit at once.
///
/// Every host keeps several copies of a package, so both are compressed, and lack the programs that no node runs.
pub fn package(h: &Hosts, version: &str, broken: &[&str]) -> anyhow::Result<()> {
    let programs = tempfile::tempdir()?;
    for entry in std::fs::read_dir(h.cluster.bin())? {
        let entry = entry?;
        let target = match &*entry.file_name().to_string_lossy() {
            "coxswain" | "hollow" | "kube-dashboard" => "/bin/true".into(),
            name if broken.contains(&name) => "/bin/false".into(),
            _ => entry.path().canonicalize()?,
        };
        std::os::unix::fs::symlink(target, programs.path().join(entry.file_name()))?;
    }
    let mut command = Command::new(h.cluster.root().join("hack/package"));
    command.env("PROFILE", "local").args(["--version", version, "--out"]).arg(h.shared());
    run(command.arg("--bin").arg(programs.path()))
}

/// Copies the old release's .deb, and makes its tarball from the same programs with that release's own scripts.
fn package_old_release(h: &Hosts) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"git -C "$1" archive "$2" | tar -x
        dpkg-deb --extract "$3" deb
        PROFILE=local hack/package --format tar --version 0 --bin deb/usr/lib/coxswain --out "$4"
        cp deploy/install.sh "$4"
        cp "$3" "$4/coxswain_0_any.deb""#;
    let releases = std::env::var("COXSWAIN_RELEASE").context("run hack/test hosts")?;
    let deb = releases.split(':').find(|path| path.contains(OLD_RELEASE));
    let deb = Path::new(deb.with_context(|| format!("COXSWAIN_RELEASE lacks {OLD_RELEASE}"))?).canonicalize()?;
    let (tree, mut command) = (tempfile::tempdir_in("/var/tmp")?, Command::new("bash"));
    command.current_dir(tree.path()).args(["-euo", "pipefail", "-c", SCRIPT, "bash"]);
    run(command.arg(h.cluster.root()).arg(OLD_RELEASE).arg(deb).arg(h.shared()))
}

/// Installs a version on a host by hand, without restarting anything.
fn install(h: &Hosts, host: &str, version: &str) -> anyhow::Result<()> {
    if DEB_HOSTS.contains(&host) {
        return h.install(host, version);
    }
    h.sh(host, &format!("sh /mnt/shared/install.sh --node /mnt/shared/coxswain-{version}-linux-*.tar.gz")).map(drop)
}

fn delete_packages(h: &Hosts, version: &str) -> anyhow::Result<()> {
    h.sh(CP, &format!("rm /mnt/shared/coxswain[-_]{version}[-_]*")).map(drop)
}

/// Fails if `work` restarts a pod on one of `hosts`. It compares process IDs, because a Pod's status can be outdated.
fn without_restarts(h: &Hosts, hosts: &[&str], work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let processes = || {
        h.awaits(CP, &format!("{SERVES}; for pod in $(kubectl get pods -o name); do kubectl exec $pod -- true; done"))?;
        let on = |host: &&str| Ok(format!("{host}: {}", h.sh(host, "pgrep -d ' ' -x web")?));
        hosts.iter().map(on).collect::<anyhow::Result<String>>()
    };
    let before = processes()?;
    work()?;
    let after = processes()?;
    ensure!(after == before, "a container was restarted. Before:\n{before}After:\n{after}");
    Ok(())
}

/// Fails if `work` restarts a pod, or makes a write or a pod's request fail.
fn without_disruption(h: &Hosts, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    without_restarts(h, &NAMES, || load::unnoticed(h, work))
}

/// Waits until a line of `kubeadm fleet status` matches.
pub fn shows(h: &Hosts, pattern: &str) -> anyhow::Result<String> {
    let script = format!("sleep 1; status=$({STATUS}); echo \"$status\"; grep -qE '{pattern}' <<<\"$status\"");
    eventually(10 * PATIENCE, || h.sh(CP, &script))
}

pub fn completes(h: &Hosts) -> anyhow::Result<()> {
    contains(&shows(h, "is complete|has stopped")?, &["is complete"])
}

/// Checks the program of every daemon, and of the agent if the host has opted in.
fn runs(h: &Hosts, hosts: &[&str], version: &str) -> anyhow::Result<()> {
    let script = format!(
        "agent=; test ! -e {STATE} || agent=kube-fleet
        for unit in $agent $(basename -s .env /opt/coxswain/current/*.env); do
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

pub fn fleet_starts_with_a_manual_upgrade_from_the_old_release(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    package_old_release(h)?;
    for host in NAMES {
        h.boot(host)?;
        install(h, host, "0")?;
        if host == CP { h.sh(host, INIT).map(drop) } else { join(h, host, CP) }?;
    }
    h.sh(CP, &format!("{DEPLOY}\n{DAEMON_SET}"))?;
    runs(h, &NAMES, "0")?;
    delete_packages(h, "0")?;
    package(h, "1", &[])?;
    std::fs::copy(h.cluster.root().join("deploy/install.sh"), h.shared().join("install.sh"))?;
    without_restarts(h, &NAMES, || {
        load::unharmed(&h.kubeconfig(CP), || {
            NAMES.into_iter().try_for_each(|host| {
                install(h, host, "1")?;
                if host == CP {
                    contains(&h.refused(CP, "kubeadm fleet init")?, &["runs an older release"])?;
                }
                h.sh(host, "kubeadm upgrade plan; kubeadm upgrade apply")?;
                h.awaits(host, "kubeadm doctor").map(drop)
            })
        })
    })?;
    runs(h, &NAMES, "1")?;
    Ok(())
}

pub fn fleet_hosts_opt_in_and_the_plan_names_the_others(h: &Hosts) -> anyhow::Result<()> {
    package(h, "2", &[])?;
    contains(&h.refused(CP, STATUS)?, &["has not opted in"])?;
    let enable = h.sh(CP, "kubeadm fleet init | tail -n 1")?;
    ensure!(h.sh(CP, "kubeadm fleet init | tail -n 1")? == enable, "a second init changed the key");
    let opt_in = |host: &str| h.sh(host, &enable).and_then(|_| shows(h, &format!("{host} .* Idle"))).map(drop);
    let apply = format!("kubeadm fleet apply {TARBALL} {DEB}");
    shows(h, "cp-1 .* Idle")?;
    contains(&h.refused(CP, &format!("{apply} --yes"))?, &["every control-plane node must take part"])?;
    ["cp-2", "cp-3", "node-1"].into_iter().try_for_each(opt_in)?;
    contains(&h.sh(CP, &format!("{apply} --dry-run"))?, &["tarball of 2", "SKIP: it has not opted in"])?;
    opt_in("node-2")?;
    let without_deb = h.refused(CP, &format!("kubeadm fleet apply --dry-run {TARBALL}"))?;
    contains(&without_deb, &["SKIP: it has version 1 installed", ".deb of 2", "but cp-3 cannot"])?;
    contains(&h.refused(CP, &apply)?, &["nothing was ordered"])?;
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
    without_disruption(h, || {
        h.sh(CP, &format!("kubeadm fleet apply --yes --no-wait --batch-size 2 {TARBALL} {DEB}"))?;
        completes(h)
    })?;
    runs(h, &NAMES, "2")?;
    NAMES.into_iter().try_for_each(|host| h.refused(host, MAX_PODS).map(drop))?;
    h.sh(CP, &format!("{stored} | sed /maxPods/d | kubectl replace -f -"))?;
    contains(&h.sh(CP, &format!("kubeadm fleet apply --yes {TARBALL}"))?, &["No host has anything to do"])?;
    let older = "kubeadm fleet apply --yes /mnt/shared/coxswain[-_]1[-_]*.{tar.gz,deb}";
    contains(&h.refused(CP, older)?, &["DOWNGRADE", "--allow-downgrade"])?;
    delete_packages(h, "1")?;

    without_disruption(h, || {
        let output = h.sh(CP, "echo y | kubeadm fleet rollback --batch-size 2")?;
        contains(&output, &["roll back to 1-", "[fleet] cp-1: Running", "The rollback is complete"])
    })?;
    runs(h, &NAMES, "1")?;
    // One backup is from the manual upgrade.
    let backups = "cd /var/lib/kubeadm/snapshots; test $(ls upgrade-*.tar | wc -l) = 2 -a -s before-rollback.tar";
    CONTROL_PLANES.into_iter().try_for_each(|host| h.sh(host, backups).map(drop))
}

pub fn fleet_survives_hosts_that_lose_power_midway(h: &Hosts) -> anyhow::Result<()> {
    let kubeconfig = h.kubeconfig("cp-3");
    without_restarts(h, &["cp-2", "cp-3", "node-2"], || {
        load::unharmed(&kubeconfig, || {
            h.sh(CP, &format!("kubeadm fleet apply --yes --no-wait --host-timeout 30s {TARBALL} {DEB}"))?;
            power_off_midway(h, CP)?;
            h.boot(CP)
        })?;
        // The host that gave the order is lost again, after its turn, and the rollout waits for it. If cp-2 has
        // already begun to restart its store member, writes fail until that is back.
        load::during(&kubeconfig, || {
            shows(h, "cp-2 .* Running|has stopped")?;
            h.power_off(CP)?;
            let is_lost = format!("sleep 1; {STATUS} >/root/status; grep 'cp-1 .*(not Ready)' /root/status");
            eventually(5 * PATIENCE, || h.sh("cp-3", &is_lost))?;
            contains(&h.sh("cp-3", "cat /root/status")?, &["is in progress"])?;
            runs(h, &["cp-3"], "1")?;
            h.boot(CP)?;
            h.awaits(CP, "kubectl get --raw /readyz").map(drop)
        })?;
        load::unharmed(&kubeconfig, || {
            power_off_midway(h, "node-1")?;
            contains(&shows(h, "node-2 .* Done|has stopped")?, &["is in progress", "(not Ready)"])?;
            h.boot("node-1")?;
            completes(h)
        })
    })?;
    runs(h, &NAMES, "2")?;
    well(h)
}

/// Rolls a worker back by hand, so that the next order has one host to upgrade.
fn fall_behind(h: &Hosts, worker: &str) -> anyhow::Result<()> {
    h.sh(worker, "kubeadm upgrade rollback")?;
    shows(h, &format!("{worker} +worker +1-[0-9a-f]+ +[A-Z]"))?;
    runs(h, &[worker], "1")
}

pub fn fleet_refuses_a_corrupt_tarball(h: &Hosts) -> anyhow::Result<()> {
    without_disruption(h, || {
        h.sh(CP, &format!("head -c 10M {TARBALL} >/root/short.tar.gz"))?;
        contains(&h.refused(CP, "kubeadm fleet apply --yes /root/short.tar.gz")?, &["truncated or corrupt"])?;

        // The copies that the control planes serve are damaged before the one host that needs them asks.
        fall_behind(h, "node-1")?;
        h.sh("node-1", "systemctl stop kube-fleet")?;
        let apply = format!("kubeadm fleet apply --yes --no-wait {TARBALL}");
        let stored = format!("/opt/coxswain/fleet/agent/packages/$(head -c 64 {TARBALL}.sha256)");
        h.sh(CP, &apply)?;
        for host in CONTROL_PLANES {
            h.awaits(host, &format!("test -e {stored}; echo damage | dd of={stored} bs=1 seek=4096 conv=notrunc"))?;
        }
        h.sh("node-1", "systemctl start kube-fleet")?;
        shows(h, "node-1 .* Fetching(.*SHA-256 does not match){3}")?;
        runs(h, &["node-1"], "1")?;
        contains(&h.refused(CP, &apply)?, &["an order is in progress"])?;
        contains(&h.sh(CP, &format!("kubeadm fleet cancel; {STATUS}"))?, &["was cancelled"])?;
        CONTROL_PLANES.into_iter().try_for_each(|host| h.awaits(host, &format!("test ! -e {stored}")).map(drop))?;
        h.sh(CP, &apply)?;
        completes(h)
    })?;
    runs(h, &NAMES, "2")
}

/// No host has the .deb, so agents that started under the old CA must serve and fetch it under the new one.
pub fn fleet_takes_an_order_after_a_ca_rotation(h: &Hosts) -> anyhow::Result<()> {
    fall_behind(h, "node-2")?;
    let on_all = |script: &str| NAMES.into_iter().map(|host| h.sh(host, script)).collect::<anyhow::Result<Vec<_>>>();
    let agents = || on_all("systemctl show -P MainPID kube-fleet; cat /opt/coxswain/fleet/trust.json");
    let (before, old_ca) = (agents()?, h.sh(CP, "cat /etc/kubernetes/pki/ca.crt")?);
    without_restarts(h, &NAMES, || {
        load::unharmed(&h.kubeconfig(CP), || {
            h.sh(CP, "for phase in trust sign finish; do kubeadm certs rotate-ca $phase; done")?;
            ensure!(
                on_all("cat /etc/kubernetes/pki/ca.crt")?.iter().all(|ca| !ca.contains(&old_ca)),
                "the old CA remains"
            );
            ensure!(agents()? == before, "the rotation restarted an agent or changed a pinned key");
            contains(&h.sh(CP, &format!("kubeadm fleet apply --yes {DEB}"))?, &[".deb of 2", "is complete"])
        })
    })?;
    runs(h, &NAMES, "2")?;
    delete_packages(h, "2")
}

pub fn fleet_is_reconfigured_after_a_drain_that_respects_budgets(h: &Hosts) -> anyhow::Result<()> {
    let apply = "kubeadm fleet apply --yes --no-wait --drain --config /root/new.yaml";
    h.sh(CP, "kubeadm config print current | sed 's/^clusterName:/clusterNam:/' >/root/new.yaml")?;
    contains(&h.refused(CP, apply)?, &["unknown field"])?;
    h.sh(CP, r"kubeadm config print current | sed 's/^failSwapOn.*/&\nmaxPods: 77/' >/root/new.yaml")?;
    h.awaits(CP, SERVES)?;
    let before = h.sh(CP, KEPT)?;
    h.sh(CP, "kubectl create poddisruptionbudget kept --selector app=kept --min-available 1")?;
    contains(&h.sh(CP, apply)?, &["maxPods", "with the new configuration"])?;
    contains(&shows(h, "draining.*disruption budget|is complete|has stopped")?, &["is in progress"])?;
    h.sh(CP, "kubectl get nodes | grep SchedulingDisabled")?;
    ensure!(h.sh(CP, KEPT)? == before, "the budget was ignored");
    h.sh(CP, "kubectl delete poddisruptionbudget kept")?;
    completes(h)?;
    NAMES.into_iter().try_for_each(|host| h.sh(host, MAX_PODS).map(drop))?;
    h.refused(CP, "kubectl get nodes | grep SchedulingDisabled")?;
    h.awaits(CP, &format!("{SERVES}; kubectl -n kube-system get configmap kubeadm-config -o yaml | grep maxPods"))?;
    ensure!(h.sh(CP, KEPT)? != before, "the pod was not evicted");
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
    NAMES[..4].iter().try_for_each(|host| shows(h, &format!("{host} .* Refused.*is older")).map(drop))?;
    h.awaits("node-2", &format!("grep maxPods {STATE}; grep 'phase.: .Idle' {STATE}"))?;

    h.sh(CP, r#"sed 's/sequence\\":/&9/' /root/old.json | kubectl replace -f -"#)?;
    NAMES.into_iter().try_for_each(|host| shows(h, &format!("{host} .* Refused.*not signed")).map(drop))?;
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
    NAMES.into_iter().try_for_each(|host| h.refused(host, MAX_PODS).map(drop))
}

pub fn fleet_stops_at_a_kubelet_that_cannot_start(h: &Hosts) -> anyhow::Result<()> {
    package(h, "3", &["kubelet"])?;
    without_disruption(h, || {
        h.sh(CP, "kubeadm fleet apply --yes --no-wait /mnt/shared/coxswain[-_]3[-_]*.{tar.gz,deb}")?;
        let status = shows(h, "is complete|has stopped")?;
        contains(&status, &["because cp-1 failed", "was rolled back to 2-", "kubelet failed to start"])
    })?;
    h.refused(CP, &format!("{STATUS} --wait"))?;
    runs(h, &NAMES, "2")?;
    let installed = "grep -x 2 $(dirname $(realpath $(command -v kubeadm)))/version";
    NAMES[1..].iter().try_for_each(|host| h.sh(host, installed).map(drop))?;
    contains(&h.sh(CP, "kubeadm fleet rollback --yes")?, &["No host has anything to do", "fleet cancel"])?;
    contains(&h.refused(CP, "kubeadm doctor --no-pods")?, &["FAIL  Rollout"])?;
    h.sh(CP, "kubeadm fleet cancel")?;
    contains(&h.sh(CP, "kubeadm upgrade diff")?, &["version\n- 2\n+ 3\n"])?;
    delete_packages(h, "3")?;
    well(h)
}

pub fn fleet_is_left_by_a_reset_and_joined_with_the_pin(h: &Hosts) -> anyhow::Result<()> {
    let command = h.sh(CP, "kubeadm token create --print-join-command")?;
    let (without_pin, _) = command.split_once(" --fleet-pin").context("the join command has no pin")?;
    let reset = || {
        h.sh("node-1", "kubeadm reset --force; test ! -e /opt/coxswain; ! systemctl is-active kube-fleet")?;
        h.sh(CP, "kubectl delete node node-1 --ignore-not-found")
    };
    reset()?;
    h.sh("node-1", &format!("{without_pin}\ntest ! -e /opt/coxswain/fleet"))?;
    shows(h, "node-1 .* it has not opted in")?;
    reset()?;
    h.sh("node-1", &command)?;
    shows(h, "node-1 .* Idle").map(drop)
}
