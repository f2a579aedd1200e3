//! Resources that change while pods run.

use serde_json::json;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

/// One of the two files, by the kernel's version of cgroups.
const LIMIT: &str = "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null; true";

pub fn a_pod_is_resized_while_it_runs(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: sized}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox:1.36
    command: [sleep, infinity]
    resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {memory: 64Mi}}
",
    )?;
    c.k("wait pod/sized --for=condition=Ready --timeout=60s")?;
    let resize = |resources: &str| {
        let patch = format!(r#"{{"spec":{{"containers":[{{"name":"main","resources":{resources}}}]}}}}"#);
        ["patch", "pod", "sized", "--subresource=resize", "-p", &patch].map(str::to_owned)
    };
    let asked = |resources: &str| c.kubectl(&resize(resources).each_ref().map(String::as_str));
    let limit = || c.kubectl(&["exec", "sized", "--", "sh", "-c", LIMIT]);
    for (size, bytes) in [("128Mi", "134217728"), ("48Mi", "50331648")] {
        asked(&format!(r#"{{"limits":{{"memory":"{size}"}}}}"#))?;
        eventually(PATIENCE, || contains(&limit()?, &[bytes]))?;
        c.await_json("pod sized", "{.status.containerStatuses[0].resources.limits.memory}", size)?;
    }
    c.await_json("pod sized", "{.status.containerStatuses[0].restartCount}", "0")?;

    let refusal = c.refused(&resize(r#"{"requests":{"cpu":"1k"}}"#).each_ref().map(String::as_str))?;
    contains(&refusal, &["node didn't have enough allocatable resources: cpu"])?;
    asked(r#"{"requests":{"cpu":"60m"}}"#)?;
    c.await_json("pod sized", "{.status.containerStatuses[0].resources.requests.cpu}", "60m")?;

    let other_class = r#"{"requests":{"cpu":"1","memory":"48Mi"},"limits":{"cpu":"1"}}"#;
    let refusal = c.refused(&resize(other_class).each_ref().map(String::as_str))?;
    contains(&refusal, &["Pod QOS Class may not change as a result of resizing"])?;
    c.k("delete pod sized --now").map(drop)
}

/// KEP-5419: a container without limits of its own has those of its pod.
pub fn a_whole_pod_is_resized(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: roomy}
spec:
  terminationGracePeriodSeconds: 0
  resources: {requests: {cpu: 50m, memory: 32Mi}, limits: {memory: 64Mi}}
  containers:
  - {name: main, image: 'busybox:1.36', command: [sleep, infinity]}
  - {name: other, image: 'busybox:1.36', command: [sleep, infinity], resources: {limits: {memory: 16Mi}}}
",
    )?;
    c.k("wait pod/roomy --for=condition=Ready --timeout=60s")?;
    let limit = |container: &str| c.kubectl(&["exec", "roomy", "-c", container, "--", "sh", "-c", LIMIT]);
    contains(&limit("main")?, &["67108864"])?;
    contains(&limit("other")?, &["16777216"])?;
    let resize = |resources: &str| {
        let patch = format!(r#"{{"spec":{{"resources":{resources}}}}}"#);
        ["patch", "pod", "roomy", "--subresource=resize", "-p", &patch].map(str::to_owned)
    };
    c.kubectl(&resize(r#"{"limits":{"memory":"128Mi"}}"#).each_ref().map(String::as_str))?;
    eventually(PATIENCE, || contains(&limit("main")?, &["134217728"]))?;
    c.await_json("pod roomy", "{.status.resources.limits.memory}", "128Mi")?;
    contains(&limit("other")?, &["16777216"])?;
    c.await_json("pod roomy", "{.status.containerStatuses[*].restartCount}", "0 0")?;

    let too_small = resize(r#"{"requests":{"memory":"1Mi"}}"#);
    let refusal = c.refused(&too_small.each_ref().map(String::as_str))?;
    contains(&refusal, &["must be greater than or equal to aggregate container requests of 16Mi"])?;
    c.k("delete pod roomy --now").map(drop)
}

/// A pod that cannot shrink yet has given its room away all the same, also in the eyes of the next kubelet.
pub fn room_that_was_given_up_is_not_taken_back(c: &Cluster) -> anyhow::Result<()> {
    let most = format!("{}m", c.k("get node node-2 -o jsonpath={.status.capacity.cpu}")?.parse::<u32>()? * 550);
    let resources =
        |cpu: &str, memory: &str| json!({"requests": {"cpu": cpu, "memory": "8Mi"}, "limits": {"memory": memory}});
    for (name, cpu) in [("giver", most.as_str()), ("taker", "10m")] {
        let container = json!({"name": "c", "image": "busybox:1.36", "command": ["sleep", "infinity"], "resources": resources(cpu, "64Mi")});
        let spec = json!({"nodeName": "node-2", "terminationGracePeriodSeconds": 0, "containers": [container]});
        c.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string())?;
    }
    c.k("wait pod/giver pod/taker --for=condition=Ready --timeout=60s")?;
    c.k("exec giver -- dd if=/dev/zero of=/dev/shm/kept bs=1M count=32")?;
    let resize = |pod: &str, cpu: &str, memory: &str, expected: &str| {
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources(cpu, memory)}]}});
        c.k(&format!("patch pod {pod} --subresource=resize -p {patch}"))?;
        let shown = r#"{..allocatedResources.cpu}{.status.conditions[?(@.type=="PodResizePending")].reason}"#;
        c.await_json(&format!("pod {pod}"), shown, expected)
    };
    resize("giver", "10m", "16Mi", "10m")?;
    eventually(PATIENCE, || {
        contains(&c.k("get pod giver -o jsonpath={.status.conditions}")?, &["below current usage"])
    })?;
    resize("taker", &most, "64Mi", &most)?;
    c.kill("node-2.kubelet")?;
    c.xtask_up(&[])?;
    resize("giver", &most, "64Mi", "10mDeferred")?;
    c.k("delete pod giver")?;
    // What a pod asks for as a whole only later is no more granted by a restart.
    let whole = json!({"spec": {"resources": {"requests": {"cpu": most}}}});
    c.apply(
        &(super::client("later").replace("spec:\n", "spec:\n  nodeName: node-2\n")
            + "    resources: {requests: {cpu: 10m}}"),
    )?;
    c.k("wait pod/later --for=condition=Ready --timeout=60s")?;
    c.kill("node-2.kubelet")?;
    c.k(&format!("patch pod later --subresource=resize -p {whole}"))?;
    c.xtask_up(&[])?;
    c.await_json("pod later", r#"{.status.conditions[?(@.type=="PodResizePending")].reason}"#, "Deferred")?;
    c.k("delete pod later taker").map(drop)
}

/// Here: it failed with OutOfcpu, for good, while the other was being stopped.
pub fn a_pod_takes_the_room_of_one_that_was_deleted_by_force(c: &Cluster) -> anyhow::Result<()> {
    let cores = c.k("get node node-1 -o jsonpath={.status.capacity.cpu}")?.parse::<u32>()?;
    let pod = |name: &str| {
        let container = format!(
            "{{name: c, image: 'busybox:1.36', command: [sleep, infinity], resources: {{requests: {{cpu: {}m}}}}}}",
            cores * 550
        );
        let spec = format!(
            "{{nodeSelector: {{kubernetes.io/hostname: node-1}}, terminationGracePeriodSeconds: 2, containers: [{container}]}}"
        );
        c.apply(&format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {spec}}}"))
    };
    pod("forced")?;
    c.await_json("pod forced", "{.status.phase}", "Running")?;
    pod("heir")?;
    c.k("delete pod forced --force --grace-period=0")?;
    c.await_json("pod heir", "{.status.phase}", "Running")?;
    c.k("delete pod heir").map(drop)
}

/// A client may take the resize as done once its generation is observed, it has no condition, and the pod is ready.
pub fn a_pod_level_resize_restarts_containers_by_their_policy(c: &Cluster) -> anyhow::Result<()> {
    c.apply(
        "apiVersion: v1
kind: Pod
metadata: {name: regrown}
spec:
  terminationGracePeriodSeconds: 0
  resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 900m, memory: 64Mi}}
  containers:
  - name: main
    image: busybox:1.36
    command: [sleep, infinity]
    resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]
",
    )?;
    c.k("wait pod/regrown --for=condition=Ready --timeout=60s")?;
    c.k(r#"patch pod regrown --subresource=resize -p {"spec":{"resources":{"limits":{"cpu":"800m","memory":"128Mi"}}}}"#)?;
    let done = r#"{.status.observedGeneration} {..ready}{.status.conditions[?(@.type=="PodResizeInProgress")].status}"#;
    c.await_json("pod regrown", done, "2 true")?;
    let shown = "{..restartCount},{.status.containerStatuses[0].resources},{.status.resources.limits.cpu}";
    contains(&c.k(&format!("get pod regrown -o=jsonpath={shown}"))?, &["1,{},800m"])?;
    contains(&c.kubectl(&["exec", "regrown", "--", "sh", "-c", LIMIT])?, &["134217728"])?;
    eventually(PATIENCE, || contains(&c.k("events --for pod/regrown")?, &["ResizeStarted", "ResizeCompleted"]))?;
    c.k("delete pod regrown").map(drop)
}
