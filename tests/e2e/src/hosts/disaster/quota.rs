//! `kubeadm recover quota`.

use crate::cluster::contains;
use crate::hosts::founding::well;
use crate::hosts::machines::{Hosts, address};

const HOST: &str = "cp-1";
const RECOVER: &str = "kubeadm recover quota";

fn set_quota(h: &Hosts, bytes: u32) -> anyhow::Result<()> {
    let script =
        format!("echo ARGS=--quota-backend-bytes={bytes} >/etc/default/kube-store; systemctl restart kube-store");
    h.sh(HOST, &script).map(drop)
}

pub fn disaster_quota_is_freed_or_raised(h: &Hosts) -> anyhow::Result<()> {
    let pod = super::create(h, "--virtual-ip 172.31.0.100", &["node-1"])?;
    let kubectl = format!("kubectl --server https://{}:6443", address(HOST));
    set_quota(h, 12_000_000)?;
    h.awaits(HOST, &format!("head -c 300000 /dev/urandom >/root/x; {kubectl} get --raw /readyz"))?;
    let fill = format!("for n in $(seq 40); do {kubectl} create configmap c$n --from-file=/root/x || break; done");
    contains(&h.sh(HOST, &fill)?, &["space exceeded"])?;
    let alarm = ["FAIL  StoreQuota", "NOSPACE", RECOVER];
    contains(&h.refused(HOST, "kubeadm doctor")?, &alarm)?;
    h.sh(HOST, &format!("{RECOVER} --dry-run; test ! -e /var/lib/kubeadm/snapshots"))?;

    // The current objects alone exceed this quota, so the alarm stays.
    set_quota(h, 4_000_000)?;
    let output = h.refused(HOST, RECOVER)?;
    println!("{output}");
    contains(&output, &["still too full", "MiB  /registry/configmaps/default"])?;
    contains(&h.refused(HOST, &format!("{kubectl} create configmap refused"))?, &["space exceeded"])?;
    h.sh(HOST, "kubeadm scheduled-backups verify /var/lib/kubeadm/snapshots/quota-*.tar")?;

    set_quota(h, 12_000_000)?;
    h.awaits(HOST, &format!("{kubectl} delete configmap --ignore-not-found c{{2..40}}"))?;
    let output = h.sh(HOST, &format!("{RECOVER}; {RECOVER} --skip-backup"))?;
    println!("{output}");
    contains(&output, &["The store accepts writes"])?;
    h.awaits(HOST, "kubectl get configmap c1 -o jsonpath={.binaryData.x} | base64 -d | cmp - /root/x")?;
    super::check_survived(h, HOST, &pod)?;
    well(h)
}
