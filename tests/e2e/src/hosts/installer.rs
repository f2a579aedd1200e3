//! `install.sh init` and `install.sh join`, from the tarball, on hosts without a registry.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};

use super::founding::{CONFIGURATION, DEPLOY, SERVES};
use super::machines::Hosts;
use crate::cluster::contains;

const INSTALL: &str = "sh /mnt/shared/install.sh /mnt/shared/coxswain-1-linux-*.tar.gz";
const INIT: &str = "init --config /mnt/shared/kubeadm.yaml";
/// Leaves containerd stopped, without the test registry, and searching a directory that has no CNI plugins.
const OFFLINE: &str = r#"systemctl stop containerd
sed -i '/registry/d; s|bin_dir = "[^"]*"|bin_dir = "/srv/cni"|' /etc/containerd/config.toml"#;

pub fn installer_names_missing_prerequisites(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    let mut package = Command::new(h.cluster.root().join("hack/package"));
    package.env("BUILT", "1").args(["--format", "tar", "--version", "1", "--out"]).arg(h.shared());
    ensure!(package.status()?.success(), "hack/package failed");
    std::fs::copy(h.cluster.root().join("deploy/install.sh"), h.shared().join("install.sh"))?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.boot("cp-1")?;
    h.sh("cp-1", "rm /usr/sbin/iptables-restore /usr/bin/apt-get")?;
    // Each package manager is a stand-in that prints its arguments and installs nothing.
    for (manager, package) in [("dnf", "iptables-nft"), ("apt-get", "iptables")] {
        h.sh("cp-1", &format!("ln -sf echo /usr/bin/{manager}"))?;
        let output = h.refused("cp-1", &format!("{INSTALL} {INIT}"))?;
        contains(&output, &[&format!("install {package}\n"), &format!("missing prerequisites: {package}.")])?;
    }
    // As on the RHEL family, whose default repositories lack these.
    h.sh("cp-1", "rm -rf /usr/bin/{apt-get,containerd} /usr/lib/cni /opt/cni /usr/libexec/cni")?;
    let advice = ["install containerd\n", "containerd.io from Docker's repository", "into /opt/cni/bin"];
    contains(&h.refused("cp-1", &format!("{INSTALL} {INIT}"))?, &advice)?;
    h.sh("cp-1", "printf '[Service]\\nExecStart=/bin/true\\n' >/lib/systemd/system/kubelet.service")?;
    contains(&h.refused("cp-1", &format!("{INSTALL} {INIT}"))?, &["belongs to another installation"])?;
    h.sh("cp-1", "test ! -e /usr/local/lib/coxswain -a ! -e /etc/systemd/system/kubelet.service").map(drop)
}

pub fn installer_makes_two_nodes_offline(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    ["cp-1", "node-1"].into_iter().try_for_each(|host| h.boot(host).and_then(|()| h.sh(host, OFFLINE).map(drop)))?;
    h.sh("node-1", "mkdir /root/images; gzip -1 </mnt/shared/images/*web-v1.tar >/root/images/web.tar.gz")?;
    let install = |host: &str, args: &str| {
        let start = Instant::now();
        let output = h.sh(host, &format!("{INSTALL} {args}"))?;
        println!("install.sh took {:.1?} on {host}", start.elapsed());
        h.sh("cp-1", &format!("kubectl get node {host} | grep -w Ready"))?;
        contains(&output, &["loaded Coxswain's pause program"]).map(|()| output)
    };
    let output = install("cp-1", INIT)?;
    let (_, join) = output.rsplit_once("kubeadm ").context("it prints how to join")?;
    install("node-1", &format!("--images /root/images {join}"))?;
    h.sh("cp-1", DEPLOY)?;
    h.awaits("cp-1", &format!("{SERVES}; systemctl start kube-backup; kubeadm doctor"))?;
    h.sh("node-1", "echo damaged >/var/lib/kubeadm/images/a.tar")?;
    let output = h.refused("node-1", "kubeadm config images import")?;
    contains(&output, &["failed to import /var/lib/kubeadm/images/a.tar", "imported /var/lib/kubeadm/images/web"])
}

/// Copies of the tarball's files, in directories named after the versions that they claim.
const OTHER_VERSIONS: &str = r#"cd /mnt/shared; mkdir v2; tar -xf coxswain-1-linux-*.tar.gz --strip-components=1 -C v2
cp -al v2 v3
for version in 2 3; do (
    cd v$version; rm version; echo $version >version; sed -i "s/^.*  version$/$(sha256sum version)/" SHA256SUMS
) done"#;
/// Prints the versions that the daemons run.
const RUNNING: &str = r#"for unit in $(basename -s .env /opt/coxswain/current/*.env); do
    readlink /proc/$(systemctl show --value -p MainPID $unit)/exe
done | cut -d / -f 4 | cut -d - -f 1 | sort -u"#;

pub fn installer_upgrades_when_it_is_run_again(h: &Hosts) -> anyhow::Result<()> {
    let runs = |host: &str, version: &str| {
        let running = h.sh(host, RUNNING)?;
        ensure!(running.trim() == version, "{host} runs {running}");
        contains(&h.sh(host, "kubeadm upgrade plan")?, &[&format!("CURRENT  {version}-"), "up to date"])
    };
    h.sh("cp-1", OTHER_VERSIONS)?;
    let join = h.sh("cp-1", "kubeadm token create --print-join-command")?.trim().replacen("kubeadm ", "", 1);
    for (host, command) in [("cp-1", INIT), ("node-1", &*join)] {
        h.sh(host, "sh /mnt/shared/v2/install.sh")?;
        contains(&h.refused(host, &format!("kubeadm {command}"))?, &["run `kubeadm upgrade apply`"])?;
        h.sh(host, "readlink /opt/coxswain/current | grep ^1-")?;
        h.sh(host, &format!("sh /mnt/shared/v2/install.sh {command}"))?;
        runs(host, "2")?;
        contains(&h.refused(host, &format!("{INSTALL} {command}"))?, &["which is newer than 1"])?;
    }
    let again = h.sh("node-1", &format!("sh /mnt/shared/v2/install.sh {join}"))?;
    contains(&again, &["This node has joined"])?;

    // Earlier releases installed the new release and moved the link, but restarted nothing.
    h.sh(
        "node-1",
        "sh /mnt/shared/v3/install.sh; cd /opt/coxswain; old=$(readlink current)
        cp -al $old 3-${old#2-}; ln -sfn 3-${old#2-} current",
    )?;
    contains(&h.sh("node-1", "kubeadm upgrade plan")?, &["Components still run 2-"])?;
    contains(&h.refused("node-1", "kubeadm doctor")?, &["FAIL  Release", "daemons run 2-"])?;
    h.sh("node-1", &format!("sh /mnt/shared/v3/install.sh {join}; readlink /opt/coxswain/previous | grep ^2-"))?;
    runs("node-1", "3")?;
    h.awaits("cp-1", &format!("{SERVES}; test $(kubectl get pods -l app=kept -o jsonpath='{{..restartCount}}') = 0"))
        .map(drop)
}

pub fn installer_upgrades_and_uninstalls_a_node(h: &Hosts) -> anyhow::Result<()> {
    const UNINSTALL: &str = "/usr/local/lib/coxswain/install.sh --uninstall";
    let output = h.sh("node-1", &format!("rm /etc/systemd/system/kube-proxy.service; {INSTALL}"))?;
    contains(&output, &["until you run 'kubeadm upgrade apply'"])?;
    h.sh("node-1", "kubeadm upgrade apply")?;
    contains(&h.refused("node-1", UNINSTALL)?, &["run 'kubeadm reset' first"])?;
    h.awaits("cp-1", SERVES)?;
    h.sh("node-1", &format!("kubeadm reset -f; {UNINSTALL}"))?;
    let patterns =
        "/etc/systemd/system/kube* /usr/local/bin/kubeadm* /{usr/{local/*,share},etc/modules-load.d}/coxswain*";
    let left = h.sh("node-1", &format!("shopt -s nullglob; echo {patterns}"))?;
    ensure!(left.trim().is_empty(), "not removed: {left}");
    Ok(())
}
