//! kubeadm beside what production clusters install: admission webhooks and Prometheus.

use super::founding::CONFIGURATION;
use super::machines::{Hosts, address};
use crate::cluster::contains;

/// A fail-closed webhook that nothing serves, on the objects that kubeadm writes.
const WEBHOOK: &str = r#"kubectl apply -f - <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: policy}
webhooks:
- name: policy.coxswain.test
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 1
  clientConfig: {service: {namespace: default, name: policy}}
  rules:
  - {apiGroups: ["*"], apiVersions: [v1], operations: ["*"], resources: [configmaps, daemonsets, nodes]}
END
while kubectl create configmap probe --dry-run=server; do sleep 0.2; done"#;
const REMOVE_WEBHOOK: &str = "kubectl delete validatingwebhookconfiguration policy";
const STORED: &str = "kubectl -n kube-system get configmap kubeadm-config -o jsonpath";

pub fn two_hosts_enable_monitoring_behind_a_webhook(h: &Hosts) -> anyhow::Result<()> {
    let scrape = |url: &str| format!("curl -sSk --fail {}/metrics", url.replace("CP", &address("cp-1")));
    for url in ["http://CP:2381", "http://CP:10249", "https://CP:10257", "https://CP:10259"] {
        contains(&h.refused("node-1", &scrape(url))?, &["Failed to connect"])?;
    }
    std::fs::write(h.shared().join("monitoring.yaml"), format!("{CONFIGURATION}monitoring: true\n"))?;
    h.sh("cp-1", WEBHOOK)?;
    let output = h.sh("cp-1", "kubeadm upgrade apply --config /mnt/shared/monitoring.yaml 2>&1")?;
    contains(&output, &["warning: could not update ConfigMap", "warning: could not update the add-ons"])?;
    // The stored configuration is outdated, and must not undo the change.
    contains(&h.sh("cp-1", "kubeadm upgrade plan")?, &["This host is up to date"])?;
    contains(&h.refused("cp-1", "kubeadm doctor")?, &["FAIL  Admission", "policy.coxswain.test"])?;
    h.sh("cp-1", REMOVE_WEBHOOK)?;
    h.awaits("cp-1", &format!("{STORED}={{.data}} | grep 'monitoring: true'; kubeadm doctor"))?;
    h.sh("node-1", "kubeadm upgrade node")?;

    for (selector, hosts) in [
        ("component=etcd", &["cp-1"][..]),
        ("component=kube-controller-manager", &["cp-1"]),
        ("component=kube-scheduler", &["cp-1"]),
        ("k8s-app=kube-dns", &["cp-1"]),
        ("k8s-app=kube-proxy", &["cp-1", "node-1"]),
    ] {
        let running = format!("kubectl -n kube-system get pods -l {selector} --field-selector status.phase=Running");
        let found = format!("{running} -o 'jsonpath={{..podIP}}' | xargs -n 1 | sort | xargs");
        let expected = Vec::from_iter(hosts.iter().map(|host| address(host))).join(" ");
        h.awaits("cp-1", &format!("test \"$({found})\" = '{expected}'"))?;
    }
    for url in ["http://CP:2381", "http://CP:10249", "http://CP:9153"] {
        contains(&h.sh("node-1", &scrape(url))?, &["process_cpu_seconds"])?;
    }
    for url in ["https://CP:10257", "https://CP:10259"] {
        contains(&h.refused("node-1", &scrape(url))?, &["returned error: 40"])?;
    }
    Ok(())
}

pub fn two_hosts_are_restored_behind_a_webhook(h: &Hosts) -> anyhow::Result<()> {
    let epoch = h.sh("cp-1", &format!("{STORED}={{.data.epoch}}"))?;
    h.sh("cp-1", &format!("{WEBHOOK}\nkubeadm reset --force"))?;
    // Only the backup that `reset` has made holds the webhook.
    let output = h.sh("cp-1", "kubeadm restore /var/lib/kubeadm/snapshots/reset-*.tar 2>&1")?;
    contains(&output, &["could not update ConfigMap", "could not update the control-plane labels"])?;
    h.sh("cp-1", "systemctl is-active kubelet; systemctl is-active kube-controller-manager")?;
    contains(&h.refused("cp-1", "kubectl create configmap probe")?, &["policy.coxswain.test"])?;
    h.sh("cp-1", REMOVE_WEBHOOK)?;
    h.awaits("cp-1", &format!("test $({STORED}={{.data.epoch}}) != {epoch}; kubeadm doctor"))?;
    h.awaits("node-1", "kubeadm doctor").map(drop)
}
