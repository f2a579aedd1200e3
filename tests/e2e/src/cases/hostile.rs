//! Pods that try to get at their node.

use anyhow::ensure;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

/// The first container leaves a link where the others are to have a part of the volume.
const ESCAPE: &str = "apiVersion: v1
kind: Pod
metadata: {name: escape}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: v, emptyDir: {}}]
  initContainers:
  - {name: link, image: 'busybox:1.36', command: [ln, -s, /, /v/out], volumeMounts: [{name: v, mountPath: /v}]}
  containers:
  - {name: plain, image: 'busybox:1.36', command: [sleep, infinity]}
  - {name: link-end, image: 'busybox:1.36', command: [sleep, infinity], volumeMounts: [{name: v, mountPath: /v, subPath: out}]}
  - name: dots
    image: busybox:1.36
    command: [sleep, infinity]
    env: [{name: UP, value: ../../../..}]
    volumeMounts: [{name: v, mountPath: /v, subPathExpr: $(UP)}]
";

pub fn a_pod_stays_within_what_it_was_given(c: &Cluster) -> anyhow::Result<()> {
    c.apply(ESCAPE)?;
    let refused = "CreateContainerConfigError CreateContainerConfigError";
    c.await_json("pod escape", "{.status.containerStatuses[*].state.waiting.reason}", refused)?;
    eventually(PATIENCE, || c.k("exec escape -c plain -- true"))?;
    for attempt in [
        "echo x >/proc/sys/kernel/core_pattern",
        "echo h >/proc/sysrq-trigger",
        "echo x >/sys/kernel/uevent_helper",
        "mount -t tmpfs none /tmp",
        "mknod /dev/kmsg-again c 1 11 && echo x >/dev/kmsg-again",
    ] {
        let said = c.refused(&["exec", "escape", "-c", "plain", "--", "sh", "-c", attempt])?;
        let words = ["Read-only", "ermission denied", "not permitted", "nonexistent"];
        ensure!(words.iter().any(|word| said.contains(word)), "{attempt}: {said}");
    }
    reaches_no_other_pod(c)?;
    c.k("create namespace guarded")?;
    c.k("label namespace guarded pod-security.kubernetes.io/enforce=baseline")?;
    let thief = ESCAPE.replace("emptyDir: {}", "hostPath: {path: /var/lib/kubelet/pods}");
    eventually(PATIENCE, || {
        let said = c.feed(&["create", "-n", "guarded"], &thief)?.stderr;
        contains(&String::from_utf8_lossy(&said), &["violates PodSecurity", "hostPath volumes"])
    })?;
    c.k("delete namespace/guarded pod/escape --wait=false").map(drop)
}

/// Where a path of the host is allowed, as for an exporter of metrics, it shows a stranger nothing of other pods.
pub fn a_stranger_with_a_host_path_reads_no_token(c: &Cluster) -> anyhow::Result<()> {
    let root = std::path::Path::new("/var/lib/kubelet");
    let more = format!(
        "spec:\n  nodeName: node-2\n  securityContext: {{runAsUser: 65534, runAsGroup: 65534}}\n  volumes: [{{name: v, hostPath: {{path: {}}}}}]\n",
        root.display()
    );
    c.apply(
        &(super::client("exporter").replace("spec:\n", &more) + "    volumeMounts: [{name: v, mountPath: /host}]\n"),
    )?;
    c.k("wait pod/exporter --for=condition=Ready --timeout=60s")?;
    let uid = c.k("get pod exporter -o=jsonpath={.metadata.uid}")?;
    for dir in [&format!("/host/pods/{uid}/volumes"), "/host/image_manager"] {
        contains(&c.refused(&["exec", "exporter", "--", "ls", dir])?, &["ermission denied"])?;
    }
    c.k("delete pod exporter").map(drop)
}

/// One container swaps a directory and a link for ever, while others are started with that as their subPath.
pub fn a_link_that_comes_and_goes_leads_nowhere(c: &Cluster) -> anyhow::Result<()> {
    const VICTIMS: usize = 6;
    let container = |name: &str, script: &str, more: &str| {
        format!(
            "  - {{name: {name}, image: 'busybox:1.36', command: [sh, -c, '{script}'], volumeMounts: [{{name: v, mountPath: /v{more}}}]}}\n"
        )
    };
    let swap = "cd /v; mkdir d; touch d/inside; ln -s / l; while :; do mv -T d x; mv -T x d; rmdir x; mv -T l x; mv -T x l; done";
    let victim = |n| container(&format!("v{n}"), "test ! -e /v/proc", ", subPath: x");
    c.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: race}}\nspec:\n  restartPolicy: Never\n  terminationGracePeriodSeconds: 0\n  \
         volumes: [{{name: v, emptyDir: {{}}}}]\n  containers:\n{}{}",
        container("swapper", swap, ""),
        String::from_iter((0..VICTIMS).map(victim))
    ))?;
    let ends = eventually(PATIENCE, || {
        let ends = c.k("get pod race -o=jsonpath={..state.terminated.reason}/{..state.waiting.reason}")?;
        let count = ends.split(['/', ' ']).filter(|end| !["", "ContainerCreating"].contains(end)).count();
        ensure!(count == VICTIMS, "{ends}");
        Ok(ends)
    })?;
    ensure!(!ends.split(['/', ' ']).any(|end| end == "Error"), "one has seen the node's root: {ends}");
    c.k("delete pod race").map(drop)
}

/// With the pod's own token, neither through the API server nor at the kubelet.
fn reaches_no_other_pod(c: &Cluster) -> anyhow::Result<()> {
    let token = c.k("exec escape -c plain -- cat /var/run/secrets/kubernetes.io/serviceaccount/token")?;
    let (api, node) = (c.k("config view -o=jsonpath={..server}")?, c.k("get pod escape -o=jsonpath={.status.hostIP}")?);
    for url in [
        format!("{api}/api/v1/namespaces/default/pods/other/portforward"),
        format!("https://{node}:10250/portForward/default/other"),
    ] {
        for (method, upgrade) in [("-XPOST", "Upgrade: SPDY/3.1"), ("-XGET", "Upgrade: websocket")] {
            let mut curl = std::process::Command::new("curl");
            curl.args([
                "-ski",
                "--http1.1",
                "--noproxy",
                "*",
                method,
                "-H",
                upgrade,
                "-H",
                "Connection: Upgrade",
                "--oauth2-bearer",
                &token,
                &url,
            ]);
            contains(
                &String::from_utf8_lossy(&curl.output()?.stdout),
                &["403 Forbidden", "system:serviceaccount:default:default"],
            )?;
        }
    }
    Ok(())
}

pub fn no_number_is_too_large_for_a_node(c: &Cluster) -> anyhow::Result<()> {
    let bound = |name: &str| super::client(name).replace("spec:\n", "spec:\n  nodeName: node-1\n");
    let patient = bound("patient")
        .replace("Seconds: 0", "Seconds: 999999999999\n  shareProcessNamespace: true\n  activeDeadlineSeconds: 5");
    c.apply(&(patient + "    resources: {requests: {memory: 1Mi}}"))?;
    c.apply(&(bound("vast") + "    resources: {requests: {memory: 7Ei}}"))?;
    c.await_json("pod patient vast", "{.items[*].status.reason}", "DeadlineExceeded OutOfmemory")?;
    c.k("delete pod patient vast").map(drop)
}

pub fn a_private_image_is_not_for_the_neighbours(c: &Cluster) -> anyhow::Result<()> {
    let is_local_cluster = c.dir().join("nodes").exists();
    let own = if is_local_cluster { coxswain::cluster::TEST_REGISTRY } else { "172.31.0.1:5000" };
    let run_from = |registry: &str, name: &str, password: &str, policy: &str| {
        let login = format!("--docker-server={registry} --docker-username=user --docker-password={password}");
        c.k(&format!("create secret docker-registry {name} {login}"))?;
        let container = format!("{{name: c, image: '{registry}/private/coxswain/web:v1', imagePullPolicy: {policy}}}");
        let spec = format!("{{nodeName: node-1, imagePullSecrets: [{{name: {name}}}], containers: [{container}]}}");
        c.apply(&format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}\n"))
    };
    let run = |name: &str, password: &str, policy: &str| run_from(own, name, password, policy);
    // The test registry is the mirror of all others, and would accept this password.
    run_from("images.invalid", "mirrored", "secret", "Always")?;
    run("owner", "secret", "IfNotPresent")?;
    c.await_json("pod owner", "{.status.phase}", "Running")?;
    run("colleague", "secret", "Never")?;
    run("neighbour", "guess", "Never")?;
    run("refused", "guess", "IfNotPresent")?;
    c.await_json("pod colleague", "{.status.phase}", "Running")?;
    c.await_json("pod neighbour", "{.status.containerStatuses[0].state.waiting.reason}", "ErrImageNeverPull")?;
    // A refused pull must end at the test registry, without a DNS lookup.
    for pod in ["pod refused", "pod mirrored"] {
        c.await_json(pod, "{.status.containerStatuses[0].state.waiting.reason}", "ImagePullBackOff")?;
    }
    if is_local_cluster {
        let log = c.log("node-1.containerd")?;
        anyhow::ensure!(!log.contains("https://images.invalid"), "containerd tried the real registry");
    }
    c.k("delete pod,secret owner colleague neighbour refused mirrored --now").map(drop)
}
