//! In which order things begin and end in a pod, and between pods.

use anyhow::ensure;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

pub fn variables_come_from_a_file_and_reach_probes(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        r#"apiVersion: v1
kind: Pod
metadata: {name: filed}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: v, emptyDir: {}}, {name: unused, configMap: {name: never-made}}]
  initContainers:
  - {name: write, image: 'busybox:1.36', command: [sh, -c, "echo \"A='b c'\" >/v/env"], volumeMounts: [{name: v, mountPath: /v}]}
  containers:
  - name: read
    image: busybox:1.36
    command: [sleep, infinity]
    env: [{name: X, valueFrom: {fileKeyRef: {volumeName: v, path: env, key: A}}}, {name: W, value: z}]
    readinessProbe: {periodSeconds: 1, exec: {command: [test, '$(W)', '=', z]}}
"#,
    )?;
    c.k("wait pod/filed --for=condition=Ready --timeout=60s")?;
    contains(&c.k("exec filed -c read -- env")?, &["X=b c\n"])?;
    c.k("delete pod filed --now").map(drop)
}

pub fn who_leaves_politely_when_its_probe_fails_is_restarted(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: polite}
spec:
  restartPolicy: OnFailure
  containers:
  - name: shell
    image: busybox:1.36
    command: [sh, -c, 'trap \"exit 0\" TERM; sleep infinity & wait']
    livenessProbe: {periodSeconds: 1, failureThreshold: 1, exec: {command: [test, '!', -e, /tmp/hung]}}
",
    )?;
    c.k("wait pod/polite --for=condition=Ready --timeout=60s")?;
    c.k("exec polite -- touch /tmp/hung")?;
    c.await_json("pod polite", "{.status.phase} {..restartCount} {..lastState.terminated.exitCode}", "Running 1 0")?;
    c.k("delete pod polite").map(drop)
}

/// The main container ends only when the sidecar's hook has run, and the grace period is longer than anybody waits.
pub fn a_sidecar_hears_of_the_end_with_the_others(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: drained}
spec:
  terminationGracePeriodSeconds: 600
  volumes: [{name: v, emptyDir: {}}]
  initContainers:
  - name: side
    image: busybox:1.36
    restartPolicy: Always
    command: [sh, -c, 'trap \"exit 0\" TERM; sleep infinity & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo >/v/told']}}}
    volumeMounts: [{name: v, mountPath: /v}]
  containers:
  - {name: main, image: 'busybox:1.36', command: [sh, -c, 'mkfifo /v/told; cat /v/told'], volumeMounts: [{name: v, mountPath: /v}]}
",
    )?;
    eventually(PATIENCE, || c.k("exec drained -c main -- test -p /v/told"))?;
    c.k("delete pod drained --timeout=60s").map(drop)
}

pub fn force_ends_a_grace_period_that_has_begun(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: lingering}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 600
  containers: [{name: deaf, image: 'busybox:1.36', command: [sleep, infinity]}]
",
    )?;
    let runs = || anyhow::Ok(c.k("get --raw /api/v1/nodes/node-1/proxy/runningpods/")?.contains("lingering"));
    c.k("wait pod/lingering --for=condition=Ready --timeout=60s")?;
    c.k("delete pod lingering --wait=false")?;
    eventually(PATIENCE, || contains(&c.k("events --for pod/lingering")?, &["Killing"]))?;
    ensure!(runs()?, "it has had no grace");
    c.k("delete pod lingering --force --grace-period=0")?;
    eventually(PATIENCE, || {
        ensure!(!runs()?, "it still runs");
        Ok(())
    })
}

/// The hook of the first container holds the second back until the first has ended.
pub fn all_begin_again_though_one_was_yet_to_start(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: hasty}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: v, emptyDir: {}}]
  initContainers: [{name: init, image: 'busybox:1.36', command: ['true']}]
  containers:
  - name: first
    image: busybox:1.36
    command: [sh, -c, 'mkdir /v/once && exit 42; sleep infinity']
    volumeMounts: [{name: v, mountPath: /v}]
    lifecycle: {postStart: {sleep: {seconds: 1}}}
    restartPolicy: Never
    restartPolicyRules: [{action: RestartAllContainers, exitCodes: {operator: In, values: [42]}}]
  - {name: second, image: 'busybox:1.36', command: [sleep, infinity]}
",
    )?;
    c.await_json("pod hasty", "{..restartCount} {..ready}", "1 1 1 true true true")?;
    c.k("delete pod hasty").map(drop)
}

/// Its container hears the signal, and leaves with 0 when there is no kubelet any more.
pub fn an_eviction_outlives_its_kubelet(c: &Cluster) -> anyhow::Result<()> {
    let dir = c.dir().join("evicted");
    let script = "trap \"touch /t/told; until [ -e /t/go ]; do sleep 0.1; done; exit 0\" TERM; head -c 2000000 /dev/zero >/v/all; sleep infinity & wait";
    c.apply(&format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: hoarder}}
spec:
  nodeName: node-2
  restartPolicy: Never
  volumes: [{{name: v, emptyDir: {{sizeLimit: 1Mi}}}}, {{name: t, hostPath: {{path: {}, type: DirectoryOrCreate}}}}]
  containers: [{{name: c, image: 'busybox:1.36', command: [sh, -c, '{script}'], volumeMounts: [{{name: v, mountPath: /v}}, {{name: t, mountPath: /t}}]}}]
",
        dir.display()
    ))?;
    eventually(PATIENCE, || Ok(dir.join("told").metadata()?))?;
    c.kill("node-2.kubelet")?;
    std::fs::write(dir.join("go"), "")?;
    c.xtask_up(&[])?;
    c.await_json("pod hoarder", "{.status.phase} {.status.reason}", "Failed Evicted")?;
    c.k("delete pod hoarder").map(drop)
}

/// It is told to leave when its time is up, and does so with 0 when there is no kubelet any more.
pub fn a_static_pods_deadline_outlives_its_kubelet(c: &Cluster) -> anyhow::Result<()> {
    let (manifest, dir) = (c.dir().join("nodes/node-2/manifests/timed.yaml"), c.dir().join("timed"));
    let text = "apiVersion: v1
kind: Pod
metadata: {name: timed}
spec:
  restartPolicy: Never
  activeDeadlineSeconds: 10
  volumes: [{name: t, hostPath: {path: DIR, type: DirectoryOrCreate}}]
  containers:
  - name: c
    image: busybox:1.36
    command: [sh, -c, 'trap \"touch /t/told; until [ -e /t/go ]; do sleep 0.1; done; exit 0\" TERM; sleep infinity & wait']
    volumeMounts: [{name: t, mountPath: /t}]
";
    std::fs::write(&manifest, text.replace("DIR", &dir.display().to_string()))?;
    eventually(PATIENCE, || Ok(dir.join("told").metadata()?))?;
    c.kill("node-2.kubelet")?;
    std::fs::write(dir.join("go"), "")?;
    c.xtask_up(&[])?;
    c.await_json("pod timed-node-2", "{.status.phase} {.status.reason}", "Failed DeadlineExceeded")?;
    std::fs::remove_file(manifest)?;
    c.await_json("pods --field-selector=metadata.name=timed-node-2", "{.items[*].metadata.name}", "")
}

/// Of the static ones, the new `early` sorts before the `old` whose port it wants. That one's startup probe passes only once.
pub fn a_static_pod_that_is_new_to_a_starting_kubelet_gets_its_room(c: &Cluster) -> anyhow::Result<()> {
    let room = c.k("get node node-2 -o jsonpath={.status.allocatable.ephemeral-storage}")?;
    let pod = |name, more: &str| super::client(name).replace("spec:\n", "spec:\n  nodeName: node-2\n") + more;
    let manifest = |name| c.dir().join(format!("nodes/node-2/manifests/{name}.yaml"));
    let greedy = format!("    resources: {{requests: {{ephemeral-storage: '{room}'}}}}\n");
    let port = |port: u16| format!("    ports: [{{containerPort: {port}, hostPort: {port}}}]\n");
    let once = "    startupProbe: {exec: {command: [mkdir, /once]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}\n";
    std::fs::write(manifest("old"), pod("old", &(port(9001) + once)))?;
    c.apply(&[pod("big", &greedy), pod("listener", &port(9002)), pod("modest", "")].join("---\n"))?;
    eventually(PATIENCE, || {
        c.k("wait pod/big pod/listener pod/modest pod/old-node-2 --for=condition=Ready --timeout=1s")
    })?;
    let mirror = c.k("get pod old-node-2 -o jsonpath={.metadata.uid}")?;
    c.kill("node-2.kubelet")?;
    std::fs::write(manifest("early"), pod("early", &port(9001)))?;
    std::fs::write(manifest("late"), pod("late", &(greedy + &port(9002))))?;
    c.xtask_up(&[])?;
    for (pod, reason) in [("big", "Preempting"), ("listener", "Preempting"), ("early-node-2", "NodePorts")] {
        c.await_json(&format!("pod {pod}"), "{.status.phase} {.status.reason}", &format!("Failed {reason}"))?;
    }
    for pod in ["pod late-node-2", "pod old-node-2", "pod modest"] {
        c.await_json(pod, "{..containerStatuses[0].ready} {..restartCount}", "true 0")?;
    }
    c.await_json("pod old-node-2", "{.metadata.uid}", &mirror)?;
    for name in ["early", "late", "old"] {
        std::fs::remove_file(manifest(name))?;
        c.await_json(&format!("pods -l app={name}"), "{.items[*].metadata.name}", "")?;
    }
    c.k("delete pod big listener modest").map(drop)
}

/// As `crictl rm -f` does it.
fn remove_from_runtime(c: &Cluster, pod: &str) -> anyhow::Result<()> {
    let id = c.k(&format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].containerID}}"))?;
    let script = "import grpc, sys
id = sys.argv[2].split('/')[-1].encode()
grpc.insecure_channel('unix://' + sys.argv[1]).unary_unary('/runtime.v1.RuntimeService/RemoveContainer')(bytes([10, len(id)]) + id)";
    let socket = c.dir().join("nodes/node-2/containerd/containerd.sock");
    let python =
        std::process::Command::new(super::clients::PYTHON).args(["-c", script]).arg(socket).arg(id).output()?;
    ensure!(python.status.success(), "{}", String::from_utf8_lossy(&python.stderr));
    Ok(())
}

pub fn a_container_that_is_removed_has_ended(c: &Cluster) -> anyhow::Result<()> {
    for (name, policy) in [("again", "Always"), ("once", "Never")] {
        let spec = format!("spec:\n  nodeName: node-2\n  restartPolicy: {policy}\n");
        c.apply(&super::client(name).replace("spec:\n", &spec))?;
    }
    c.k("wait pod/again pod/once --for=condition=Ready --timeout=60s")?;
    remove_from_runtime(c, "again")?;
    c.await_json("pod again", "{..restartCount} {..containerStatuses[0].ready} {..lastState..exitCode}", "1 true 137")?;
    c.kill("node-2.kubelet")?;
    remove_from_runtime(c, "once")?;
    c.xtask_up(&[])?;
    c.await_json("pod once", "{.status.phase} {..restartCount} {..state..reason}", "Failed 0 ContainerStatusUnknown")?;
    c.k("delete pod again once").map(drop)
}

pub fn a_changed_static_pod_waits_for_its_predecessor(c: &Cluster) -> anyhow::Result<()> {
    let (manifest, dir) = (c.dir().join("nodes/node-1/manifests/heir.yaml"), c.dir().join("heir"));
    let pod = |name: &str| {
        format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: heir}}
spec:
  terminationGracePeriodSeconds: 3
  hostPID: true
  volumes: [{{name: v, hostPath: {{path: {}, type: DirectoryOrCreate}}}}]
  containers:
  - name: shell
    image: busybox:1.36
    command: [sh, -c, 'kill -0 `cat /v/pid` && echo both >>/v/log; echo $$$$ >/v/pid; trap \"\" TERM; echo {name} >>/v/log; exec sleep infinity']
    volumeMounts: [{{name: v, mountPath: /v}}]
",
            dir.display()
        )
    };
    let log = || anyhow::Ok(std::fs::read_to_string(dir.join("log"))?);
    for name in ["old", "new"] {
        std::fs::write(&manifest, pod(name))?;
        eventually(PATIENCE, || contains(&log()?, &[name]))?;
    }
    c.kill("node-1.kubelet")?;
    std::fs::write(&manifest, pod("newest"))?;
    c.xtask_up(&[])?;
    eventually(PATIENCE, || contains(&log()?, &["newest"]))?;
    ensure!(log()? == "old\nnew\nnewest\n", "{}", log()?);
    c.await_json("pod heir-node-1 --ignore-not-found", "{.status.phase}", "Running")?;
    std::fs::remove_file(&manifest)?;
    eventually(PATIENCE, || contains(&c.refused(&["get", "pod", "heir-node-1"])?, &["not found"]))
}

/// The victim would take ten minutes to end, were it not deleted with less.
pub fn a_critical_pod_gets_the_room_when_it_is_free(c: &Cluster) -> anyhow::Result<()> {
    let room = c.k("get node node-1 -o jsonpath={.status.allocatable.ephemeral-storage}")?;
    let pod = |name: &str, class: &str, seconds: u32| {
        format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  nodeName: node-1
  priorityClassName: '{class}'
  terminationGracePeriodSeconds: {seconds}
  containers: [{{name: c, image: 'busybox:1.36', command: [sleep, infinity], resources: {{requests: {{ephemeral-storage: '{room}'}}}}}}]
"
        )
    };
    c.apply(&pod("victim", "", 600))?;
    c.k("wait pod/victim --for=condition=Ready --timeout=60s")?;
    c.apply(&pod("critical", "system-node-critical", 0))?;
    c.await_json("pod victim", "{.status.conditions[?(@.type==\"DisruptionTarget\")].status}", "True")?;
    // It stays to tell when it has ended.
    c.k(r#"patch pod victim -p {"metadata":{"finalizers":["example.com/kept"]}}"#)?;
    c.k("delete pod victim --grace-period=3 --wait=false")?;
    c.await_json("pod victim", "{.status.phase} {.status.reason}", "Failed Preempting")?;
    let end = c.k("get pod victim -o jsonpath={..state.terminated.finishedAt}")?;
    c.k(r#"patch pod victim -p {"metadata":{"finalizers":null}}"#)?;
    c.k("wait pod/critical --for=condition=Ready --timeout=60s")?;
    let started = c.k("get pod critical -o jsonpath={..running.startedAt}")?;
    ensure!(started >= end, "it began at {started}, and the other ended at {end}");
    c.k("delete pod critical victim --now --ignore-not-found").map(drop)
}
