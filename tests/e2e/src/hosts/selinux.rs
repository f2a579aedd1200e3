//! The installer on an emulated machine that enforces Debian's SELinux policy.

use super::emulator::NAME;
use super::founding::SERVES;
use super::machine::{IMAGES, UNTAINT};
use super::machines::Hosts;
use crate::cluster::{PATIENCE, contains, eventually};

/// An emulated CPU is too slow for leader election.
const UNPACK: &str = "dpkg --purge coxswain; cd /root
cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
scheduler: {extraArgs: [{name: leader-elect, value: 'false'}]}
controllerManager: {extraArgs: [{name: leader-elect, value: 'false'}]}
END
tar -xf coxswain-*.tar.gz";
const INIT: &str = "cd /root; sh coxswain-*/install.sh init --config kubeadm.yaml --encrypt-pod-traffic";

pub fn selinux_is_enforced_while_the_installer_serves_a_deployment(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    h.clear_machines()?;
    h.boot_machines(&[NAME], "maxcpus=2 security=selinux enforcing=1")?;
    contains(&h.sh(NAME, "getenforce")?, &["Enforcing"])?;
    [IMAGES, UNPACK].iter().try_for_each(|script| h.sh(NAME, script).map(drop))?;
    // Unoptimized daemons can miss the deadline of `init` on an emulated CPU. Running it again continues.
    h.sh(NAME, INIT).or_else(|_| h.sh(NAME, INIT))?;
    let deploy = "kubectl create deployment kept --image=coxswain/web:v1 --port=8080";
    for script in [UNTAINT, deploy, "kubectl expose deployment kept", SERVES, "ip link show cox-wg"] {
        eventually(10 * PATIENCE, || h.sh(NAME, script))?;
    }
    h.sh(NAME, "journalctl -u kubelet | grep \"raised logind's InhibitDelayMaxSec\"")?;
    contains(&h.sh(NAME, "getenforce")?, &["Enforcing"])
}
