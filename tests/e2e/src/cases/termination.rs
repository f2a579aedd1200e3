//! Pods do not wait for work that can no longer matter. Every wait here is far longer than the test's patience.

use std::net::TcpListener;

use anyhow::ensure;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

/// Returns a pod that runs `script` once. `container` and `spec` are further fields in YAML's flow style.
pub(super) fn pod(name: &str, script: &str, container: &str, spec: &str) -> String {
    format!(
        "---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec: {{nodeName: node-2, restartPolicy: Never, terminationGracePeriodSeconds: 900,
  containers: [{{name: c, image: 'busybox:1.36', command: [sh, -c, '{script}'], {container}}}], {spec}}}
"
    )
}

/// Returns how many containers on node-2 have exited with code 139. An earlier run of the case may have counted one.
fn crashed_containers(c: &Cluster) -> anyhow::Result<u64> {
    let series = r#"kubelet_terminated_containers_total{container_type="container",exit_code="139",reason="Error"} "#;
    let metrics = c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?;
    Ok(metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap_or("0").parse()?)
}

pub fn hooks_end_with_their_container_and_run_once(c: &Cluster) -> anyhow::Result<()> {
    let crashed_before = crashed_containers(c)?;
    let script = "until [ -e /done ]; do sleep 0.1; done";
    let counted = "lifecycle: {preStop: {exec: {command: [sh, -c, 'echo -n x >>/dev/termination-log; sleep 800']}}}";
    c.apply(
        &[
            pod("post-start", "exit 139", "lifecycle: {postStart: {sleep: {seconds: 800}}}", ""),
            pod("pre-stop", script, "lifecycle: {preStop: {sleep: {seconds: 800}}}", ""),
            pod("hurried", "trap exit TERM; sleep 800 & wait", counted, "")
                .replace("hurried", "hurried, finalizers: [example.com/keep]"),
        ]
        .concat(),
    )?;
    c.k("wait pod/pre-stop pod/hurried --for=condition=Ready --timeout=60s")?;
    c.k("delete pod pre-stop hurried --wait=false")?;
    eventually(PATIENCE, || c.k("exec hurried -- test -s /dev/termination-log"))?;
    c.k("delete pod hurried --grace-period=1 --wait=false")?;
    // The container may exit before the command has returned.
    c.output(&["exec", "pre-stop", "--", "touch", "/done"])?;
    c.k("wait pod/pre-stop --for=delete --timeout=30s")?;
    c.await_json("pod hurried", "{..state.terminated.message}", "x")?;
    c.k(r#"patch pod hurried --type=merge -p {"metadata":{"finalizers":null}}"#)?;

    let sandbox = r#"{.status.phase} {.status.conditions[?(@.type=="PodReadyToStartContainers")].status}"#;
    c.await_json("pod post-start", sandbox, "Failed False")?;
    let crashed = crashed_containers(c)? - crashed_before;
    anyhow::ensure!(crashed == 1, "the kubelet counted {crashed} crashed containers");
    c.k("delete pod post-start").map(drop)
}

/// The registry accepts connections and never responds. The pods must not wait for the runtime to give up on it.
pub fn obsolete_image_pulls_are_abandoned(c: &Cluster) -> anyhow::Result<()> {
    let registry = TcpListener::bind((super::outside::host(c)?, 0))?;
    let address = registry.local_addr()?.to_string();
    let hosts = c.dir().join("nodes/node-2/certs.d").join(&address);
    std::fs::create_dir_all(&hosts)?;
    std::fs::write(hosts.join("hosts.toml"), format!("[host.\"http://{address}\"]\n"))?;
    let volume = &format!("volumes: [{{name: v, image: {{reference: '{address}/volume:1'}}}}]");
    c.apply(
        &[
            pod("corrected", "true", "", "").replace("busybox:1.36", &format!("{address}/typo:1")),
            pod("mounting", "true", "volumeMounts: [{name: v, mountPath: /v}]", volume),
        ]
        .concat(),
    )?;
    eventually(PATIENCE, || contains(&c.k("get events --field-selector=reason=Pulling")?, &["typo:1", "volume:1"]))?;
    c.k("delete pod mounting --timeout=20s")?;
    c.k("set image pod/corrected c=busybox:1.36")?;
    c.await_json("pod corrected", "{.status.phase}", "Succeeded")?;
    let failures = c.k("get events --field-selector=reason=Failed")?;
    ensure!(!failures.contains(&address), "a pull ran to its end: {failures}");
    c.k("delete pod corrected").map(drop)
}
