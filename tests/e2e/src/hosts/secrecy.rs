//! What the daemons must keep to themselves.

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::machines::{Hosts, NAMES, address};
use crate::cluster::contains;

const VALUE: &str = "for-no-other-eyes";
const USE: &str = "kubectl create -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: confidant}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: v, secret: {secretName: confidant}}]
  containers:
  - {name: c, image: 'busybox:1.36', command: [sleep, infinity], envFrom: [{secretRef: {name: confidant}}],
     volumeMounts: [{name: v, mountPath: /v}]}
END
kubectl create serviceaccount confidant
kubectl create clusterrolebinding confidant --clusterrole=cluster-admin --serviceaccount=default:confidant
kubectl wait pod/confidant --for=condition=Ready --timeout=90s";
const BOOTSTRAP_SECRETS: &str = r#"kubectl get secrets -n kube-system --field-selector type=bootstrap.kubernetes.io/token \
    -o go-template='{{range .items}}{{index .data "token-secret" | base64decode}} {{end}}'"#;

/// Before any host has lost its power, and with it the journal of its join.
pub fn no_secret_is_in_journals_metrics_or_events(h: &Hosts) -> anyhow::Result<()> {
    h.sh("cp-1", &format!("kubectl create secret generic confidant --from-literal=word={VALUE}\n{USE}"))?;
    contains(&h.sh("cp-1", "kubectl exec confidant -- cat /v/word")?, &[VALUE])?;
    let (token, bootstrap) = (h.sh("cp-1", "kubectl create token confidant")?, h.sh("cp-1", BOOTSTRAP_SECRETS)?);
    ensure!(!bootstrap.is_empty(), "the hosts have joined by tokens");
    // The tokens of all service accounts begin alike.
    let (header, _) = token.split_once('.').context("a token has three parts")?;
    let encoded = BASE64_STANDARD.encode(VALUE);
    let secrets = Vec::from_iter([VALUE, encoded.as_str(), header].into_iter().chain(bootstrap.split_whitespace()));
    let check = |host: &str, script: &str, expected: &str| -> anyhow::Result<()> {
        let text = h.awaits(host, script)?;
        let leak = text.lines().find(|line| secrets.iter().any(|secret| line.contains(secret)));
        ensure!(leak.is_none(), "on {host}, {script}: {leak:?}");
        contains(&text, &[expected])
    };
    NAMES.into_iter().try_for_each(|host| check(host, &scrape(host, token.trim()), "# TYPE"))?;
    NAMES.into_iter().try_for_each(|host| check(host, "journalctl --no-pager --all", "kubelet["))?;
    check("cp-1", "kubectl get events -A -o json", "confidant")?;
    h.sh("cp-1", "kubectl delete pod,secret,serviceaccount,clusterrolebinding confidant").map(drop)
}

/// Prints the metrics of every daemon of a host.
fn scrape(host: &str, token: &str) -> String {
    let each = |urls: &str| format!("for url in {urls}; do curl -fsSk --oauth2-bearer {token} $url; done\n");
    let mut script = each("http://127.0.0.1:{10244,10245,10249}/metrics");
    script += &each("https://127.0.0.1:10250/metrics{,/cadvisor,/probes,/resource}");
    if NAMES[..3].contains(&host) {
        script += &each("http://127.0.0.1:{2381,9153}/metrics https://127.0.0.1:{6443,10257,10259}/metrics");
        let pair = "/etc/kubernetes/pki/front-proxy-client";
        script += &format!("curl -fsSk --cert {pair}.crt --key {pair}.key https://{}:4443/metrics", address(host));
    }
    script
}

/// Prints how often the memory of the daemon `$1` has [`VALUE`].
const COUNT: &str = r#"count() { python3 - $(systemctl show -P MainPID $1) <<'END'
import os, sys
found, memory = 0, os.open(f"/proc/{sys.argv[1]}/mem", os.O_RDONLY)
for span, rights, *_ in map(str.split, open(f"/proc/{sys.argv[1]}/maps")):
    start, end = (int(at, 16) for at in span.split("-"))
    try:
        found += os.pread(memory, end - start, start).count(b"for-no-other-eyes") if rights == "rw-p" else 0
    except OSError:
        pass
print(found)
END
}"#;

/// As it is in a file. What travels is base64, and lies in the buffers of a connection until more comes.
pub fn two_hosts_keep_no_copy_of_a_secret(h: &Hosts) -> anyhow::Result<()> {
    let values =
        format!("$(for nth in $(seq 199); do printf ' --from-literal=k%d=%0*d{VALUE}' $nth $((64 + 8 * nth)) 0; done)");
    let pod = USE.replace(" envFrom: [{secretRef: {name: confidant}}],", "");
    h.sh("cp-1", &format!("kubectl create secret generic confidant {values}\n{pod}"))?;
    h.sh("node-1", &format!("{COUNT}\ntest $(count kubelet) -ge 199"))?;
    h.sh("cp-1", "kubectl delete pod,secret,serviceaccount,clusterrolebinding confidant")?;
    for (host, unit) in [("cp-1", "kube-apiserver"), ("node-1", "kubelet")] {
        let left = format!("{COUNT}\nleft=$(count {unit}); echo $left copies in {unit}; test $left = 0");
        h.awaits(host, &left)?;
    }
    Ok(())
}
