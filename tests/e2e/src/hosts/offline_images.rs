//! Image garbage collection on a node without a registry.

use super::founding::{CONFIGURATION, INIT};
use super::machines::Hosts;
use crate::cluster::contains;

const IMAGES: &str = "ctr -n k8s.io images ls -q";

pub fn installer_images_outlast_disk_pressure(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    let pressure = CONFIGURATION.replace("imagefs.available: 0%}", "imagefs.available: 99.9%}\nimageMinimumGCAge: 1s");
    std::fs::write(h.shared().join("kubeadm.yaml"), pressure)?;
    h.sh(
        "cp-1",
        &format!(
            "sed -i /registry/d /etc/containerd/config.toml; systemctl restart containerd
            mkdir -p /var/lib/kubeadm/images; gzip -1 </mnt/shared/images/*web-v1.tar >/var/lib/kubeadm/images/web.tgz
            {INIT}; ctr -n k8s.io images import /mnt/shared/images/busybox-1.36.tar"
        ),
    )?;
    let is_collected = |name: &str| h.awaits("cp-1", &format!("all=$({IMAGES}); [[ $all != *{name}* ]]"));
    is_collected("busybox")?;
    contains(&h.sh("cp-1", IMAGES)?, &["web:v1", "pause:"])?;
    h.sh("cp-1", "rm /var/lib/kubeadm/images/web.tgz")?;
    is_collected("web:v1")?;
    contains(&h.sh("cp-1", IMAGES)?, &["pause:"])
}
