//! Nodes: what they report, and emptying one.

use anyhow::ensure;

use super::{client, web};
use crate::cluster::{Cluster, PATIENCE, contains, eventually};

pub fn nodes_report_what_they_are(c: &Cluster) -> anyhow::Result<()> {
    let table = c.k("get nodes -o wide")?;
    contains(&table, &["node-1", "node-2", "Ready", "v1.37", "containerd://", "INTERNAL-IP"])?;
    let cpus = std::fs::read_to_string("/proc/cpuinfo")?
        .lines()
        .filter(|line| line.starts_with("processor"))
        .count()
        .to_string();
    ensure!(c.k("get node node-1 -o jsonpath={.status.capacity.cpu}")? == cpus);
    contains(&c.k("get leases -n kube-node-lease -o name")?, &["node-1", "node-2"])?;
    contains(&c.k("get node node-1 -o jsonpath={.spec.podCIDR}")?, &["10.2"])?;
    contains(&c.k("get --raw /api/v1/nodes/node-1/proxy/healthz")?, &["ok"])?;
    contains(&c.k("get --raw /api/v1/nodes/node-1/proxy/healthz/syncloop")?, &["ok"])?;
    c.apply(&web("proxied", 1))?;
    c.k("expose deployment proxied --port=8080")?;
    c.k("rollout status deployment/proxied --timeout=60s")?;
    let pod = c.k("get pods -l app=proxied -o jsonpath={.items[0].metadata.name}")?;
    let answer = c.k(&format!("get --raw /api/v1/namespaces/default/pods/{pod}:8080/proxy/hostname"))?;
    contains(&answer, &[pod.as_str()])?;
    crate::cluster::eventually(crate::cluster::PATIENCE, || {
        contains(&c.k("get --raw /api/v1/namespaces/default/services/proxied:8080/proxy/version")?, &["v1"])
    })?;
    c.k("delete deployment,service proxied").map(drop)
}

pub fn top_tells_what_is_used(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&client("busy"))?;
    c.k("wait pod/busy --for=condition=Ready --timeout=60s")?;
    eventually(PATIENCE, || contains(&c.k("top nodes")?, &["node-1", "node-2", "%"]))?;
    let pods = eventually(PATIENCE, || c.k("top pod busy --containers --no-headers"))?;
    contains(&pods, &["busy", "shell", "Mi"])?;
    contains(&c.refused(&["top", "pod", "nobody"])?, &["not found"])?;
    c.k("delete pod busy --now").map(drop)
}

pub fn cordon_drain_and_uncordon(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&web("drained", 4))?;
    c.k("rollout status deployment/drained --timeout=60s")?;
    c.k("cordon node-2")?;
    contains(&c.k("get node node-2")?, &["Ready,SchedulingDisabled"])?;
    c.k("drain node-2 --ignore-daemonsets --delete-emptydir-data --force --timeout=60s")?;
    let left = c.k("get pods -l app=drained --field-selector spec.nodeName=node-2,status.phase=Running -o name")?;
    ensure!(left.is_empty(), "{left}");
    c.k("rollout status deployment/drained --timeout=60s")?;
    c.k("uncordon node-2")?;
    ensure!(!c.k("get node node-2")?.contains("SchedulingDisabled"));
    c.k("delete deployment drained")?;
    Ok(())
}

pub fn containers_and_probes_are_counted(c: &Cluster) -> anyhow::Result<()> {
    let probe = "    readinessProbe: {periodSeconds: 1, exec: {command: ['true']}}\n";
    let uses = "    resources: {limits: {cpu: 200m}}\n    volumeMounts: [{name: scratch, mountPath: /scratch}]\n";
    let spec = "spec:\n  nodeName: node-1\n  volumes: [{name: scratch, emptyDir: {}}]\n";
    c.apply(&(super::client("counted").replace("spec:\n", spec) + probe + uses))?;
    c.k("wait pod/counted --for=condition=Ready --timeout=60s")?;
    let page = |name: &str| c.k(&format!("get --raw /api/v1/nodes/node-1/proxy/metrics/{name}"));
    let whose = r#"{container="shell",namespace="default",pod="counted""#;
    let cadvisor = page("cadvisor")?;
    // The labels are sorted, so the container's ID and image are between its name and its pod's.
    let is_of_pod = |line: &&str| line.contains(r#"namespace="default",pod="counted""#) && line.contains(",image=\"");
    contains(
        &Vec::from_iter(cadvisor.lines().filter(is_of_pod)).join("\n"),
        &[
            r#"container_memory_working_set_bytes{container="shell","#,
            r#"container_cpu_cfs_throttled_periods_total{container="shell","#,
            r#"container_network_transmit_bytes_total{container="","#,
            r#"container_memory_cache{container="shell","#,
            r#"container_memory_swap{container="shell","#,
            r#"container_spec_cpu_quota{container="shell","#,
        ],
    )?;
    contains(&cadvisor, &["machine_cpu_cores"])?;
    contains(&page("resource")?, &["resource_scrape_error 0", &format!("container_swap_usage_bytes{whose}")])?;
    contains(
        &page("probes")?,
        &[&format!("prober_probe_total{whose}"), r#"probe_type="Readiness",result="successful"}"#],
    )?;
    c.k("exec counted -- dd if=/dev/zero of=/scratch/file bs=1024 count=1024")?;
    is_summed_up(c)?;
    c.k("delete pod counted").map(drop)
}

fn is_summed_up(c: &Cluster) -> anyhow::Result<()> {
    eventually(PATIENCE, || {
        let summary: serde_json::Value = c.k("get --raw /api/v1/nodes/node-1/proxy/stats/summary")?.parse()?;
        let mut pods = summary["pods"].as_array().into_iter().flatten();
        let pod = pods.find(|pod| pod["podRef"]["name"] == "counted").unwrap_or_default();
        for used in [&pod["volume"][0]["usedBytes"], &pod["ephemeral-storage"]["usedBytes"]] {
            ensure!(used.as_u64().is_some_and(|bytes| (1 << 20..2 << 20).contains(&bytes)), "{pod}");
        }
        ensure!(pod["network"]["name"] == "eth0" && pod["containers"][0]["logs"].is_object(), "{pod}");
        ensure!(summary["node"]["runtime"]["imageFs"]["usedBytes"].is_u64(), "{}", summary["node"]);
        let system = &summary["node"]["systemContainers"];
        ensure!(system[1]["name"] == "kubelet" && system[2]["name"] == "runtime", "{system}");
        for stats in [&summary["node"], &system[1], &system[2]] {
            for field in ["/cpu/usageCoreNanoSeconds", "/memory/usageBytes", "/memory/rssBytes"] {
                ensure!(stats.pointer(field).and_then(serde_json::Value::as_u64) > Some(0), "no {field} in {stats}");
            }
        }
        Ok(())
    })
}

pub fn a_pod_has_its_own_users_or_does_not_run(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&super::client("apart").replace("spec:\n", "spec:\n  nodeName: node-2\n  hostUsers: false\n"))?;
    if c.k("get node node-2 -o=jsonpath={.status.runtimeHandlers[*].features.userNamespaces}")?.contains("true") {
        c.k("wait pod/apart --for=condition=Ready --timeout=60s")?;
        let map = c.k("exec apart -- cat /proc/self/uid_map")?;
        let ids = map.split_whitespace().map(str::parse).collect::<Result<Vec<u32>, _>>()?;
        ensure!(matches!(ids[..], [0, host, 65_536] if host > 0 && host.is_multiple_of(65_536)), "{map}");
    } else {
        eventually(PATIENCE, || {
            contains(&c.k("describe pod apart")?, &["does not support user namespaces", "Pending"])
        })?;
    }
    let metrics = c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?;
    let started = metrics.lines().find_map(|line| line.strip_prefix("kubelet_started_user_namespaced_pods_total "));
    ensure!(started.is_some_and(|count| count != "0"), "{started:?} user-namespaced pods were counted");
    c.k("delete pod apart").map(drop)
}

pub fn a_kubelet_asks_for_its_serving_certificate(c: &Cluster) -> anyhow::Result<()> {
    let config = std::fs::read_to_string(c.dir().join("nodes/node-2/kubelet.yaml"))?;
    let given = config.lines().filter(|line| line.starts_with("tls")).collect::<Vec<_>>().join("\n");
    // It has to ask for the certificate with which it asks, too.
    let flags = [("kubeconfig", "asked.conf"), ("bootstrap-kubeconfig", "admin.conf")]
        .map(|(flag, file)| format!("--{flag}={}", c.dir().join(file).display()));
    let mut kubelet =
        super::pressure::restarted_with(c, &given, "serverTLSBootstrap: true\nrotateCertificates: true", &flags)?;
    let seen = (|| {
        let asked = eventually(PATIENCE, || {
            let own = r#"-o=jsonpath={.items[?(@.spec.username=="system:node:node-2")].metadata.name}"#;
            let name = c.k(&format!("get csr {own} --field-selector=spec.signerName=kubernetes.io/kubelet-serving"))?;
            contains(&name, &["csr-"]).map(|()| format!("csr/{name}"))
        })?;
        c.k(&format!("certificate approve {}", asked.trim()))?;
        let address = c.k("get node node-2 -o=jsonpath={.status.addresses[0].address}")? + ":10250";
        eventually(PATIENCE, || {
            let shown = std::process::Command::new("openssl").args(["s_client", "-connect", &address]).output()?;
            contains(&String::from_utf8_lossy(&shown.stdout), &["system:node:node-2"])
        })?;
        contains(
            &c.k("get --raw /api/v1/nodes/node-2/proxy/metrics")?,
            &["client_ttl_seconds", r#"{operation_type="version"}"#],
        )?;
        c.k(&format!("delete {}", asked.trim()))
    })();
    kubelet.kill()?;
    kubelet.wait()?;
    c.xtask_up(&[])?;
    seen.map(drop)
}

pub fn a_decision_is_recorded_and_replayed(c: &Cluster) -> anyhow::Result<()> {
    c.apply(&client("decided").replace("  labels:", "  annotations: {coxswain.io/record-decisions: ''}\n  labels:"))?;
    c.k("wait pod/decided --for=condition=PodScheduled --timeout=60s")?;
    let node = c.k("get pod decided -o jsonpath={.spec.nodeName}")?;
    c.k("delete pod decided --wait=false")?;
    eventually(PATIENCE, || {
        let newest = std::fs::read_dir(c.dir().join("decisions"))?.flatten().map(|entry| entry.path()).max();
        let said =
            std::process::Command::new(c.bin().join("kubeadm")).args(["explain", "decision"]).args(newest).output()?;
        let expected = format!("As recorded, default/decided goes to {node}");
        contains(
            &String::from_utf8_lossy(&[said.stdout, said.stderr].concat()),
            &[&expected, "node-1", "node-2", "NodeResourcesFit"],
        )
    })
}

/// Each of these once kept a pod from running that upstream runs: a mount within a projection, a path with a dot, a group without
/// a user, and a liveness probe that would fail in the first second.
const ORDINARY: &str = "apiVersion: v1
kind: Pod
metadata: {name: ordinary}
spec:
  nodeName: node-1
  restartPolicy: Never
  volumes:
  - {name: outer, downwardAPI: {items: [{path: ./name, fieldRef: {fieldPath: metadata.name}}]}}
  - {name: inner, emptyDir: {}}
  containers:
  - name: shell
    image: busybox:1.36
    command: [sh, -c, 'sleep 1; touch /v/in/up; cat /v/name; id -g']
    securityContext: {runAsGroup: 7}
    livenessProbe: {periodSeconds: 60, failureThreshold: 1, exec: {command: [cat, /v/in/up]}}
    volumeMounts: [{name: outer, mountPath: /v}, {name: inner, mountPath: /v/in}]
";

pub fn an_ordinary_pod_runs_and_shippers_find_its_log(c: &Cluster) -> anyhow::Result<()> {
    c.apply(ORDINARY)?;
    c.await_json("pod ordinary", "{.status.phase}", "Succeeded")?;
    let id =
        c.k("get pod ordinary -o=jsonpath={.status.containerStatuses[0].containerID}")?.replace("containerd://", "");
    let log = c.sh_in("node-1", &format!("cat /var/log/containers/ordinary_default_shell-{id}.log"))?;
    contains(&log, &["ordinary7"])?;
    ensure!(!c.k("describe pod ordinary")?.contains("Unhealthy"));
    contains(&c.refused(&["logs", "ordinary", "--previous"])?, &["previous terminated container"])?;
    c.k("delete pod ordinary").map(drop)
}
