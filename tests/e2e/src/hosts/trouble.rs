//! What looks well and is not. A story by itself, on two control planes and a worker.

use anyhow::{Context as _, ensure};

use super::founding::{CONFIGURATION, INIT, join, well};
use super::machines::{Hosts, address};
use crate::cluster::contains;

pub fn three_hosts_have_metrics_while_one_has_none(h: &Hosts) -> anyhow::Result<()> {
    h.clear()?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    h.package("1")?;
    ["cp-1", "cp-2", "node-1"].into_iter().try_for_each(|host| h.provision(host))?;
    h.sh("cp-1", INIT)?;
    ["cp-2", "node-1"].into_iter().try_for_each(|host| join(h, host, "cp-1"))?;
    let (endpoints, ask) =
        ("kubectl -n kube-system get endpointslice kube-metrics", "kubectl get --raw /apis/metrics.k8s.io/v1beta1");
    h.awaits("cp-1", &format!("{endpoints} | grep {}; {ask}", address("cp-2")))?;
    h.sh("cp-2", "systemctl stop kube-metrics")?;
    h.sh("cp-1", &format!("for _ in $(seq 20); do {ask}; done"))?;
    h.sh("cp-2", "systemctl start kube-metrics").map(drop)
}

pub fn three_hosts_are_told_of_keys_modes_and_rules(h: &Hosts) -> anyhow::Result<()> {
    well(h)?;
    h.sh(
        "cp-2",
        "cd /etc/kubernetes/pki; mv ca.key /root; cp sa.key ca.key; mv sa.pub /root; cp ca.crt sa.pub
        chmod 777 . /var/lib/kube-store; systemctl disable kubelet
        systemctl stop kube-proxy kube-podnet; iptables -t nat -F OUTPUT; iptables -t nat -F COX-PODNET-MASQ
        iptables -F FORWARD; mv ../encryption.yaml /root; rm /etc/cni/net.d/10-coxswain.conflist",
    )?;
    h.sh("node-1", "iptables -I INPUT -p tcp --dport 10250 -j DROP")?;
    h.sh("cp-1", "iptables -I INPUT -i eth0 -p udp --dport 53 -j DROP")?;
    let words = [
        "cp-1 does not answer DNS",
        "/etc/kubernetes/encryption.yaml is missing",
        "node-1 is unreachable at",
        "Service FORWARD rules are missing; the CNI configuration is missing; pod FORWARD rules are missing",
        "kubelet is not enabled at boot",
        "ca.key does not match ca.crt",
        "sa.key does not match sa.pub",
        "non-root users can change /etc/kubernetes/pki",
        "non-root users can read /var/lib/kube-store",
        "NAT rules for the kubernetes Service are missing; pod masquerade rules are missing",
    ];
    contains(&h.refused("cp-2", "kubeadm doctor")?, &words)?;
    h.sh(
        "cp-2",
        "cd /etc/kubernetes/pki; mv /root/{ca.key,sa.pub} .; chmod 755 .; chmod 700 /var/lib/kube-store
        mv /root/encryption.yaml ..; systemctl enable --now kubelet kube-proxy kube-podnet",
    )?;
    h.sh("cp-1", "iptables -D INPUT -i eth0 -p udp --dport 53 -j DROP")?;
    h.sh("node-1", "iptables -D INPUT -p tcp --dport 10250 -j DROP")?;
    well(h)
}

/// With the rights of DNS, both start and can do nothing. One does not listen where it used to.
pub fn three_hosts_roll_back_daemons_that_only_run(h: &Hosts) -> anyhow::Result<()> {
    let idle = "extraArgs: [{name: kubeconfig, value: /etc/kubernetes/kube-dns.conf}, ";
    let moved = "scheduler:\n  extraArgs: [{name: secure-port, value: '10359'}, ";
    let configuration = CONFIGURATION.replace("extraArgs: [", idle).replace("scheduler:\n  extraArgs: [", moved);
    std::fs::write(h.shared().join("idle.yaml"), configuration)?;
    let said = h.refused("cp-1", "kubeadm upgrade apply --config /mnt/shared/idle.yaml")?;
    contains(&said, &["kube-controller-manager: informer-sync", "kube-scheduler: informer-sync", "rolled back to"])?;
    well(h)
}

pub fn three_hosts_remember_an_upgrade_that_was_interrupted(h: &Hosts) -> anyhow::Result<()> {
    let broken = format!("{CONFIGURATION}apiServer: {{extraArgs: [{{name: no-such-flag, value: x}}]}}");
    std::fs::write(h.shared().join("broken.yaml"), broken)?;
    let apply = "kubeadm upgrade apply --config /mnt/shared/broken.yaml";
    // It ends at the first line that nobody reads.
    h.sh("cp-2", &format!("{apply} | sed '/coxswain.current to/q' || true"))?;
    contains(&h.awaits("cp-2", "kubeadm upgrade plan")?, &["was interrupted"])?;
    contains(&h.refused("cp-2", "kubeadm doctor")?, &["FAIL  Release"])?;
    contains(&h.refused("cp-2", apply)?, &["rolled back to"])?;
    h.sh("cp-2", "test $(ls /var/lib/kubeadm/snapshots | wc -l) = 1")?;
    well(h)
}

pub fn three_hosts_let_a_daemon_rest_that_ends_again_and_again(h: &Hosts) -> anyhow::Result<()> {
    let (file, units) = ("/etc/kubernetes/kube-{proxy,podnet}.conf", "kube-proxy kube-podnet");
    h.sh("node-1", &format!("systemctl stop kube-certs; mv {file} /root; systemctl restart --no-block {units}"))?;
    h.awaits(
        "node-1",
        "for unit in kube-{proxy,podnet}; do systemctl is-failed $unit; systemctl is-active kube-retry@$unit; done",
    )?;
    // A stop that is not clean is a failure, too, but none to be made up for.
    h.sh(
        "cp-2",
        "mkdir /run/systemd/system/kube-metrics.service.d; printf '[Service]\\nKillSignal=USR1' >/run/systemd/system/kube-metrics.service.d/a.conf
        systemctl daemon-reload; systemctl stop kube-metrics; systemctl is-failed kube-metrics",
    )?;
    h.awaits("cp-2", "journalctl -u kube-retry@kube-metrics | grep -i skipped")?;
    h.sh(
        "cp-2",
        "rm -r /run/systemd/system/kube-metrics.service.d; systemctl daemon-reload; systemctl start kube-metrics",
    )?;
    // One is stopped by hand meanwhile, and stays so.
    h.sh("node-1", "mv /root/kube-*.conf /etc/kubernetes; systemctl stop kube-podnet")?;
    h.awaits(
        "node-1",
        "test $(systemctl is-active kube-retry@kube-podnet) = inactive; systemctl is-active kube-proxy",
    )?;
    h.sh(
        "node-1",
        "systemctl is-failed kube-podnet; systemctl reset-failed kube-podnet; systemctl start kube-podnet kube-certs",
    )?;
    well(h)
}

/// The worker is left with the address of the control plane that was reset last.
pub fn three_hosts_are_reset_and_restored(h: &Hosts) -> anyhow::Result<()> {
    let own = "/etc/kubernetes/own/policy.yaml /srv/own.pub";
    h.sh("cp-1", "install -D -m 600 /opt/coxswain/current/audit.yaml /etc/kubernetes/own/policy.yaml; cp /etc/kubernetes/pki/sa.pub /srv/own.pub")?;
    let flags = "{name: audit-policy-file, value: /etc/kubernetes/own/policy.yaml}, {name: service-account-key-file, value: /srv/own.pub}";
    std::fs::write(h.shared().join("own.yaml"), format!("{CONFIGURATION}apiServer: {{extraArgs: [{flags}]}}"))?;
    h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/own.yaml; kubeadm backup /mnt/shared/backup.tar")?;
    let saved = h.sh("cp-1", "echo $(tar tf /mnt/shared/backup.tar | sed -n s/^files//p)")?;
    ensure!(saved.trim() == own, "beside the cluster's keys it has {saved}");
    h.sh("cp-1", &format!("kubeadm reset --force; rm {own}"))?;
    h.awaits("node-1", &format!("test $(grep -c {} /etc/kubernetes/kubelet.conf) = 0", address("cp-1")))?;
    h.sh("cp-2", "kubeadm reset --force")?;
    h.power_off("cp-2")?;
    h.sh("cp-1", "head -c -20000 /mnt/shared/backup.tar >/root/short.tar")?;
    contains(&h.refused("cp-1", "kubeadm restore /root/short.tar")?, &["truncated or corrupt"])?;
    h.sh("cp-1", "test ! -e /etc/kubernetes/pki")?;
    // As if it had been interrupted: before the store, and with the API server up.
    let restore = "kubeadm restore /mnt/shared/backup.tar";
    let late = "upload-config,addon,kubelet-start,mark-control-plane,cleanup";
    h.sh("cp-1", &format!("{restore} --skip-phases etcd,control-plane,wait-control-plane,{late}; mkdir /var/lib/kube-store; touch /var/lib/kube-store/half"))?;
    h.sh("cp-1", &format!("{restore} --skip-phases {late}; {restore}; kubeadm remove-node cp-2"))?;
    contains(&h.refused("cp-1", restore)?, &["belongs to a cluster"])?;
    h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/kubeadm.yaml")?;
    well(h)
}

/// It was only switched off.
pub fn three_hosts_tell_a_control_plane_from_before_a_restore(h: &Hosts) -> anyhow::Result<()> {
    h.boot("cp-2")?;
    join(h, "cp-2", "cp-1")?;
    h.sh("cp-1", "kubeadm backup /mnt/shared/backup.tar")?;
    h.power_off("cp-2")?;
    h.sh("cp-1", "kubeadm reset --force; kubeadm restore /mnt/shared/backup.tar; kubeadm remove-node cp-2")?;
    h.boot("cp-2")?;
    contains(&h.refused("cp-2", "kubeadm doctor")?, &["FAIL  Recovery", "cp-1: belongs to a different cluster"])?;
    let refused = join(h, "cp-2", "cp-1").err().context("it has joined")?;
    contains(&format!("{refused:#}"), &["from before the cluster was restored"])?;
    h.sh("cp-2", "kubeadm reset --force")?;
    join(h, "cp-2", "cp-1")?;
    well(h)
}

/// It knows the control plane that is gone, and the one that was before it.
pub fn three_hosts_are_restored_after_a_workers_certificates_have_expired(h: &Hosts) -> anyhow::Result<()> {
    std::fs::write(h.shared().join("short.yaml"), format!("{CONFIGURATION}certificateValidityPeriod: 40s"))?;
    h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/short.yaml")?;
    h.sh("cp-2", "kubeadm upgrade node")?;
    h.sh("node-1", "kubeadm certs renew all")?;
    h.sh("cp-1", "kubeadm backup /mnt/shared/backup.tar; kubeadm reset --force")?;
    h.awaits("node-1", &format!("test $(grep -c {} /etc/kubernetes/kubelet.conf) = 0", address("cp-1")))?;
    h.sh("cp-2", "kubeadm reset --force")?;
    h.power_off("cp-2")?;
    h.sh("cp-1", "sleep 41; kubeadm restore /mnt/shared/backup.tar; kubeadm remove-node cp-2")?;
    well(h)
}

/// With the short lives of the case before. It knows both authorities, and takes the old one for the one that signs.
pub fn three_hosts_take_back_a_worker_that_expired_in_a_rotation(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", "kubeadm certs rotate-ca trust")?;
    h.power_off("node-1")?;
    h.sh("cp-1", "timeout 41 kubeadm certs rotate-ca sign || test $? = 124")?;
    h.boot("node-1")?;
    h.sh("cp-1", "kubeadm certs rotate-ca sign; kubeadm certs rotate-ca finish")?;
    well(h)
}

pub fn three_hosts_believe_no_other_proxy_and_no_right_that_has_ended(h: &Hosts) -> anyhow::Result<()> {
    let code = "curl -sk -o /dev/null -w '%{http_code}'";
    let metrics = format!("https://{}:4443/apis/metrics.k8s.io/v1beta1", address("cp-1"));
    let as_proxy = format!(
        "cd /etc/kubernetes/pki; openssl req -x509 -newkey rsa:2048 -noenc -keyout /root/o.key -out /root/o.crt -subj /CN=other \
            -addext basicConstraints=CA:FALSE -CA front-proxy-ca.crt -CAkey front-proxy-ca.key 2>/dev/null
        {code} --cert front-proxy-client.crt --key front-proxy-client.key {metrics}; {code} --cert /root/o.crt --key /root/o.key {metrics}"
    );
    contains(&h.sh("cp-1", &as_proxy)?, &["200401"])?;
    let ask = format!("$({code} -H \"authorization: Bearer $token\" https://{}:10250/pods)", address("node-1"));
    let script = format!(
        "kubectl create serviceaccount reader; token=$(kubectl create token reader)
        becomes() {{ for _ in $(seq 50); do test {ask} != $1 || return 0; sleep 0.2; done; false; }}
        kubectl create clusterrolebinding reader --clusterrole system:kubelet-api-admin --serviceaccount default:reader; becomes 200
        kubectl delete clusterrolebinding reader; becomes 403
        kubectl delete serviceaccount reader; becomes 401"
    );
    h.sh("cp-1", &script).map(drop)
}

/// Its routes would choose the first. It leaves again: the cases that follow have two.
pub fn three_hosts_take_a_control_plane_at_its_second_address(h: &Hosts) -> anyhow::Result<()> {
    h.provision("cp-3")?;
    let key = "--certificate-key $(kubeadm init phase upload-certs --upload-certs | tail -n 1)";
    let command = h.sh("cp-1", &format!("kubeadm token create --print-join-command {key}"))?;
    h.sh("cp-3", &format!("ip address add 172.31.0.113/24 dev eth0; {} --node-ip 172.31.0.113", command.trim()))?;
    well(h)?;
    h.sh("cp-3", "kubeadm reset --force")?;
    h.power_off("cp-3")
}

/// The old machine is switched on once more, to be cleaned.
pub fn three_hosts_keep_the_control_plane_that_has_taken_a_name(h: &Hosts) -> anyhow::Result<()> {
    h.boot("cp-3")?;
    join(h, "cp-3", "cp-1")?;
    h.power_off("cp-3")?;
    h.awaits("cp-1", "kubeadm remove-node cp-3")?;
    h.provision("node-2")?;
    let key = "--certificate-key $(kubeadm init phase upload-certs --upload-certs | tail -n 1)";
    let command = h.sh("cp-1", &format!("kubeadm token create --print-join-command {key}"))?;
    h.sh("node-2", &format!("{} --node-name cp-3", command.trim()))?;
    let node = || h.sh("cp-1", "kubectl get node cp-3 -o jsonpath={.metadata.uid}");
    let before = node()?;
    h.boot("cp-3")?;
    h.awaits("cp-3", "grep -q 'this host is not a registered API server' <<<$(kubeadm doctor)")?;
    contains(
        &h.sh("cp-3", "kubeadm reset --force 2>&1")?,
        &[&format!("now belongs to the host at {} and", address("node-2"))],
    )?;
    h.power_off("cp-3")?;
    contains(&h.awaits("cp-1", "kubeadm doctor")?, &["3 members", "3 ready"])?;
    ensure!(node()? == before, "its Node was deleted");
    h.sh("node-2", "kubeadm reset --force")?;
    h.power_off("node-2")?;
    contains(&h.awaits("cp-1", "kubeadm doctor; kubectl get nodes -o name | grep -c .")?, &["2 members", "\n3"])
}

/// What was there before is another host's, and this one has never run it.
pub fn three_hosts_take_back_their_own_configuration_only(h: &Hosts) -> anyhow::Result<()> {
    let kept = "kubectl -n kube-system get configmap kubeadm-config -o jsonpath={.data}";
    let apply = |host: &str, hours: u8| {
        let ttl = format!("apiServer: {{extraArgs: [{{name: event-ttl, value: {hours}h}}]}}");
        std::fs::write(h.shared().join("events.yaml"), format!("{CONFIGURATION}{ttl}"))?;
        h.sh(host, "kubeadm upgrade apply --config /mnt/shared/events.yaml").and_then(|_| h.sh(host, kept))
    };
    let (first, second) = (h.sh("cp-1", kept)?, apply("cp-1", 2)?);
    let third = apply("cp-2", 3)?;
    contains(
        &h.sh("cp-2", &format!("kubeadm upgrade rollback --dry-run; {kept}"))?,
        &["would revert the conf", &third],
    )?;
    for (host, expected) in [("cp-2", &second), ("cp-1", &first)] {
        h.sh(host, "kubeadm upgrade rollback")?;
        ensure!(h.sh(host, kept)? == *expected && *expected != third, "after the rollback of {host}");
    }
    // It runs again what it has once uploaded, and this time by another's word.
    apply("cp-2", 2)?;
    h.sh("cp-1", "kubeadm upgrade apply; kubeadm upgrade rollback")?;
    ensure!(h.sh("cp-1", kept)? == second);
    h.sh("cp-2", "kubeadm upgrade rollback")?;
    well(h)
}
