//! A host with Debian 11's systemd 247 and CNI plugins 0.9, which are as old as Ubuntu 22.04's or older.

use super::founding::{CONFIGURATION, DEPLOY, INIT, SERVES};
use super::machines::Hosts;
use crate::cluster::contains;

const UNPACK: &str = "for package in /mnt/shared/bullseye/*.deb; do
    dpkg-deb --fsys-tarfile $package | tar -x --keep-directory-symlink -C /
done
rm -rf /lib/systemd/system/*.wants";
/// Answers as the plugins before 0.8 do.
const ANCIENT_PLUGIN: &str = r#"mv /usr/lib/cni/portmap /root
printf '#!/bin/sh\necho %s\n' "'{\"supportedVersions\": [\"0.3.1\"]}'" >/usr/lib/cni/portmap
chmod +x /usr/lib/cni/portmap"#;
const READY: &str = r#"kubectl get node cp-1 -o jsonpath='{.status.conditions[?(@.type=="Ready")]}'"#;

pub fn installer_hosts_may_have_old_systemd_and_cni_plugins(h: &Hosts) -> anyhow::Result<()> {
    let Some(packages) = std::env::var_os("COXSWAIN_BULLSEYE") else {
        println!("SKIPPED: COXSWAIN_BULLSEYE is not set; run hack/test hosts installer");
        return Ok(());
    };
    h.clear()?;
    h.package("1")?;
    std::fs::create_dir_all(h.shared().join("bullseye"))?;
    for package in std::fs::read_dir(packages)?.flatten() {
        std::fs::copy(package.path(), h.shared().join("bullseye").join(package.file_name()))?;
    }
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.provision("cp-1")?;
    h.sh("cp-1", UNPACK)?;
    h.power_off("cp-1")?;
    h.boot("cp-1")?;
    contains(
        &h.sh("cp-1", "systemctl show -p Version; CNI_COMMAND=VERSION /usr/lib/cni/bridge")?,
        &["=247", r#""0.4.0"]"#],
    )?;

    h.sh("cp-1", ANCIENT_PLUGIN)?;
    contains(&h.refused("cp-1", INIT)?, &["portmap does not support cniVersion 0.4.0"])?;
    h.sh("cp-1", &format!("mv /root/portmap /usr/lib/cni; {INIT}"))?;
    h.sh("cp-1", &format!("kubectl taint nodes --all node-role.kubernetes.io/control-plane-; {DEPLOY}"))?;
    h.awaits("cp-1", &format!("{SERVES}; systemctl start kube-backup; kubeadm doctor"))?;
    h.sh("cp-1", "kubeadm upgrade apply")?;

    h.sh("cp-1", ANCIENT_PLUGIN)?;
    h.awaits("cp-1", &format!("{READY} | grep 'portmap does not support' | grep False"))?;
    h.sh("cp-1", "mv /root/portmap /usr/lib/cni")?;
    h.awaits("cp-1", &format!("{READY} | grep True; {SERVES}"))?;

    // A daemon that rejects its flags is not retried.
    h.sh("cp-1", "echo ARGS=--no-such-flag >/etc/default/kube-metrics; systemctl restart --no-block kube-metrics")?;
    h.awaits("cp-1", "journalctl -u kube-retry@kube-metrics | grep -i 'skipped\\|condition'")?;
    h.sh("cp-1", "kubeadm reset -f; test -z \"$(ip -br link show type veth | grep ^veth)\"").map(drop)
}
