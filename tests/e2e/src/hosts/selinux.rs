//! The installer on an emulated machine that enforces Debian's SELinux policy.

use super::emulator::NAME;
use super::founding::{DEPLOY, SERVES};
use super::machine::{IMAGES, UNTAINT};
use super::machines::Hosts;
use super::wireguard::INIT_CONFIG;
use crate::cluster::contains;

const INSTALL: &str = "dpkg --purge coxswain; cd /root
tar -xzOf coxswain-*.tar.gz --wildcards '*/install.sh' >install.sh; sh install.sh coxswain-*.tar.gz";

pub fn selinux_is_enforced_while_the_installer_serves_a_deployment(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.clear_machines()?;
    h.boot_machines(&[NAME], "security=selinux enforcing=1")?;
    contains(&h.sh(NAME, "getenforce")?, &["Enforcing"])?;
    h.sh(NAME, &format!("{IMAGES}\n{INIT_CONFIG}"))?;
    h.sh(NAME, &format!("{INSTALL} init --config /root/kubeadm.yaml; {UNTAINT}"))?;
    h.sh(NAME, DEPLOY)?;
    h.awaits(NAME, &format!("{SERVES}; kubeadm doctor"))?;
    contains(&h.sh(NAME, "getenforce")?, &["Enforcing"])
}
