//! What a pod's spec asks of its containers' surroundings, seen from within them.

use std::process::Command;

use anyhow::ensure;

use super::survival::task_pid;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

const CONDITIONS: &str =
    r#"{.status.conditions[?(@.type=="ContainersReady")].status} {.status.conditions[?(@.type=="Ready")].status}"#;

const CONFINED: &str = "apiVersion: v1
kind: Pod
metadata: {name: confined}
spec:
  terminationGracePeriodSeconds: 0
  hostAliases: [{ip: 192.0.2.7, hostnames: [alias.example]}]
  dnsPolicy: None
  dnsConfig: {nameservers: [192.0.2.53], searches: [own.example], options: [{name: ndots, value: '2'}]}
  readinessGates: [{conditionType: example.com/open}]
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    runAsGroup: 2000
    supplementalGroups: [3000]
    seccompProfile: {type: RuntimeDefault}
    sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: '81'}]
  volumes: [{name: fast, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
  containers:
  - name: web
    image: coxswain/web:v1
    securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: fast, mountPath: /fast}]
    ports: [{name: http, containerPort: 8080}]
    readinessProbe: {periodSeconds: 1, tcpSocket: {port: http}}
";

pub fn a_pod_is_confined_as_it_asks(c: &Cluster) -> anyhow::Result<()> {
    c.apply(CONFINED)?;
    c.await_json("pod confined", CONDITIONS, "True False")?;
    let open = r#"{"status":{"conditions":[{"type":"example.com/open","status":"True"}]}}"#;
    c.k(&format!("patch pod confined --subresource=status -p {open}"))?;
    c.await_json("pod confined", CONDITIONS, "True True")?;
    let within =
        |script: &str| c.kubectl(&["exec", "confined", "--", "sh", "-c", &format!("exec 2>&1; {script}; true")]);
    for (script, expected) in [
        ("cat /etc/hosts", &["192.0.2.7\talias.example"][..]),
        ("cat /etc/resolv.conf", &["nameserver 192.0.2.53\n", "search own.example\n", "ndots:2"]),
        ("id", &["uid=1000", "gid=2000", "3000"]),
        ("cat /proc/1/status", &["Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t0000000000000000"]),
        ("cat /proc/sys/net/ipv4/ip_unprivileged_port_start", &["81"]),
        ("touch /tmp/file", &["Read-only file system"]),
        ("grep /fast /proc/mounts", &["tmpfs"]),
        (
            "head -c 2000000 /dev/zero | tee /fast/all >/dev/null; echo left $(wc -c </fast/all); rm /fast/all",
            &["left 1048576"],
        ),
    ] {
        contains(&within(script)?, expected)?;
    }
    c.k("delete pod confined").map(drop)
}

const OPEN: &str = "apiVersion: v1
kind: Pod
metadata: {name: open}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  hostNetwork: true
  hostPID: true
  hostIPC: true
  dnsPolicy: ClusterFirstWithHostNet
  containers: [{name: c, image: 'busybox:1.36', command: [sleep, infinity]}]
---
apiVersion: v1
kind: Pod
metadata: {name: ported}
spec:
  nodeName: node-2
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: 'coxswain/web:v1', ports: [{containerPort: 8080, hostPort: 18080}]}]
";

pub fn a_pod_shares_with_its_node_what_it_asks_for(c: &Cluster) -> anyhow::Result<()> {
    c.apply(OPEN)?;
    c.k("wait pod/open pod/ported --for=condition=Ready --timeout=60s")?;
    for kind in ["net", "pid", "ipc"] {
        let of = |pod: &str| c.k(&format!("exec {pod} -- readlink /proc/self/ns/{kind}"));
        let node = |name: &str| {
            let link = std::fs::read_link(format!("/proc/{}/ns/{kind}", c.pid(&format!("{name}.containerd"))?))?;
            anyhow::Ok(link.display().to_string())
        };
        ensure!(of("open")?.trim() == node("node-1")?, "{kind} is not the node's");
        ensure!(of("ported")?.trim() != node("node-2")?, "{kind} is the node's");
    }
    contains(&c.k("exec open -- cat /etc/resolv.conf")?, &["nameserver 10.96.0.10"])?;
    let node = c.k("get pod ported -o=jsonpath={.status.hostIP}")?;
    eventually(PATIENCE, || {
        contains(&c.k(&format!("exec open -- timeout 2 wget -qO- http://{node}:18080"))?, &["ported"])
    })?;
    c.k("delete pod open ported").map(drop)
}

const ENDING: &str = "apiVersion: v1
kind: Pod
metadata: {name: ending}
spec:
  restartPolicy: Never
  containers:
  - {name: a, image: 'busybox:1.36', command: [sh, -c, 'printf written >/dev/termination-log']}
  - {name: b, image: 'busybox:1.36', command: [sh, -c, 'echo logged; sleep 1; exit 3'], terminationMessagePolicy: FallbackToLogsOnError}
  - {name: c, image: 'busybox:1.36', command: ['true'], securityContext: {runAsNonRoot: true}}
";

pub fn a_container_leaves_last_words_or_is_not_started(c: &Cluster) -> anyhow::Result<()> {
    c.apply(ENDING)?;
    let expected = ["\"written\"", "\"logged\\n\"", "container has runAsNonRoot and image will run as root"];
    eventually(PATIENCE, || contains(&c.k("get pod ending -o=jsonpath={.status.containerStatuses}")?, &expected))?;
    c.k("delete pod ending --now").map(drop)
}

const ASKED: &str = "apiVersion: v1
kind: Pod
metadata: {name: asked}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers:
  - {name: c, image: 'busybox:1.36', command: [sleep, infinity], readinessProbe: {periodSeconds: 1, grpc: {port: 2379}}}
";

/// No test image speaks gRPC: a store answers in the pod's network.
pub fn probes_speak_grpc_and_hooks_tcp(c: &Cluster) -> anyhow::Result<()> {
    c.apply(ASKED)?;
    eventually(PATIENCE, || contains(&c.k("describe pod asked")?, &["Readiness probe failed", "failed to connect"]))?;
    let id = c.k("get pod asked -o=jsonpath={..containerID}")?;
    let pid = task_pid(c, "node-1", id.trim_start_matches("containerd://"))?;
    let (mut store, data) = (Command::new("nsenter"), tempfile::tempdir()?);
    store.args(["-n", "-t", &pid.to_string()]).arg(c.bin().join("kube-store")).arg("--data-dir").arg(data.path());
    store.args(["--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://127.0.0.1:2379"]);
    let store = Background::start(store)?;
    c.await_json("pod asked", CONDITIONS, "True True").map_err(|error| error.context(store.text()))?;

    let address = c.k("get pod asked -o=jsonpath={.status.podIP}")?;
    for (name, port) in [("heard", 2379), ("unheard", 1)] {
        let hook = format!("lifecycle: {{postStart: {{tcpSocket: {{host: {address}, port: {port}}}}}}}");
        c.apply(
            &ASKED.replace("asked", name).replace("readinessProbe: {periodSeconds: 1, grpc: {port: 2379}}", &hook),
        )?;
    }
    c.await_json("pod heard", &format!("{CONDITIONS} {{..restartCount}}"), "True True 0")?;
    eventually(PATIENCE, || contains(&c.k("describe pod unheard")?, &["FailedPostStartHook"]))?;
    drop(store);
    c.await_json("pod asked", CONDITIONS, "False False")?;
    c.k("delete pod asked heard unheard").map(drop)
}
