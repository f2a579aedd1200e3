//! The kubelet under `--emulated-version`, and pod fields behind feature gates.

use std::process::Command;

use anyhow::ensure;

use super::clients::PYTHON;
use super::pressure::restarted_with;
use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const KUBELET: &str = "/api/v1/nodes/node-2/proxy";

/// Runs `check` while the second node's kubelet emulates `version`.
pub fn at_version(c: &Cluster, version: &str, check: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut kubelet = restarted_with(c, "failSwapOn:", "failSwapOn:", &[format!("--emulated-version={version}")])?;
    let is_reported = || {
        let reported = c.k("get node node-2 -o jsonpath={.status.nodeInfo.kubeletVersion}")?;
        contains(&reported, &[&format!("v{version}.0+coxswain.")])
    };
    let checked = eventually(PATIENCE, is_reported).and_then(|()| check());
    kubelet.kill()?;
    kubelet.wait()?;
    c.xtask_up(&[]).and(checked)
}

/// Returns the fields of a pod spec whose container logs the mode of its emptyDir.
fn spec(empty_dir: &str, mount: &str) -> String {
    format!(
        "nodeSelector: {{kubernetes.io/hostname: node-2}}, terminationGracePeriodSeconds: 0,
        volumes: [{{name: v, emptyDir: {{{empty_dir}}}}}],
        containers: [{{name: c, image: 'busybox:1.36', command: [sh, -c, 'stat -c %a /v; exec sleep 800'],
            volumeMounts: [{{name: v, mountPath: /v, {mount}}}]}}]"
    )
}

fn workload(kind: &str, mode: &str, note: &str) -> String {
    let (name, pod) = (kind.to_lowercase(), spec(&format!("mode: {mode}"), ""));
    format!(
        "{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{selector: {{matchLabels: {{mode: {name}}}}},
        template: {{metadata: {{labels: {{mode: {name}}}, annotations: {{note: '{note}'}}}}, spec: {{{pod}}}}}}}}}"
    )
}

/// Waits until all pods with this label have logged `mode`.
fn await_mode(c: &Cluster, label: &str, mode: &str) -> anyhow::Result<()> {
    eventually(PATIENCE, || {
        let logged = c.k(&format!("logs -l mode={label}"))?;
        ensure!(logged.trim() == mode, "{label} has the mode {logged:?}, not {mode}");
        Ok(())
    })
}

pub fn workloads_keep_the_mode_of_an_empty_dir(c: &Cluster) -> anyhow::Result<()> {
    const KINDS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];
    let names = KINDS.map(str::to_lowercase);
    let all_have = |mode| names.iter().try_for_each(|name| await_mode(c, name, mode));
    let pod = spec("mode: 0700, medium: Memory", "");
    c.apply(&format!(
        "{{apiVersion: batch/v1, kind: CronJob, metadata: {{name: modes}}, spec: {{schedule: '* * * * *', concurrencyPolicy: Forbid,
        jobTemplate: {{spec: {{template: {{metadata: {{labels: {{mode: job}}}}, spec: {{restartPolicy: Never, {pod}}}}}}}}}}}}}"
    ))?;
    // The second revision differs only in the mode. A kubectl before 1.37 sees no difference without the note.
    for (mode, note, shown) in [("0750", "a", "750"), ("01777", "a", "1777"), ("0711", "b", "711")] {
        KINDS.iter().try_for_each(|kind| c.apply(&workload(kind, mode, note)).map(drop))?;
        all_have(shown)?;
    }
    c.k("rollout undo statefulset/statefulset daemonset/daemonset --to-revision=1")?;
    let client = c.k("version --client -o json")?.parse::<serde_json::Value>()?;
    if client["clientVersion"]["minor"].as_str().and_then(|minor| minor.parse().ok()) >= Some(37) {
        c.k("rollout undo deployment/deployment --to-revision=1")?;
    } else {
        // Such a kubectl would send the old template without the field.
        c.apply(&workload("Deployment", "0750", "a"))?;
    }
    all_have("750")?;
    let revisions = c.k("get replicasets,controllerrevisions -l mode -o name")?;
    ensure!(revisions.lines().count() == 9, "a rollback created a revision:\n{revisions}");
    eventually(2 * PATIENCE, || await_mode(c, "job", "700"))?;
    let objects = c.k("get all,controllerrevisions -o json")? + &c.k(&format!("get --raw {KUBELET}/pods"))?;
    ensure!(objects.contains(r#""mode":488"#) && !objects.contains("selfLink"), "{objects}");
    c.k("delete deployment/deployment statefulset/statefulset daemonset/daemonset cronjob/modes").map(drop)
}

pub fn static_pods_keep_gated_fields(c: &Cluster) -> anyhow::Result<()> {
    let dir = c.k(&format!("get --raw {KUBELET}/configz"))?.parse::<serde_json::Value>()?;
    let dir = dir["kubeletconfig"]["staticPodPath"].as_str().unwrap_or_default();
    for (name, mount) in [("private", ""), ("noexec", "bindMountOptions: [noexec]")] {
        let metadata = format!("{{name: {name}, labels: {{mode: {name}}}}}");
        let pod =
            format!("{{apiVersion: v1, kind: Pod, metadata: {metadata}, spec: {{{}}}}}", spec("mode: 0710", mount));
        c.sh_in("node-2", &format!("cat >{dir}/.new <<'END'\n{pod}\nEND\nmv {dir}/.new {dir}/{name}.yaml"))?;
    }
    await_mode(c, "private", "710")?;
    c.await_json("pod private-node-2", "{.spec.volumes[0].emptyDir.mode}{.metadata.selfLink}", "456")?;
    eventually(PATIENCE, || c.await_json("pod noexec-node-2", "{.status.reason}", "PodFeatureUnsupported"))?;
    c.sh_in("node-2", &format!("rm {dir}/private.yaml {dir}/noexec.yaml"))?;
    c.k("wait pod/private-node-2 pod/noexec-node-2 --for=delete --timeout=60s").map(drop)
}

pub fn a_kubelet_changes_its_version_and_restarts_nothing(c: &Cluster) -> anyhow::Result<()> {
    let create = |name: &str| {
        let sysctls = "securityContext: {sysctls: [{name: net.ipv4.tcp_notsent_lowat, value: '4096'}]}";
        let pod = spec("medium: Memory", "");
        c.apply(&format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{sysctls}, {pod}}}}}"))
    };
    let state = || c.k("get pod tuned -o jsonpath={.status.phase}{..containerID}{..restartCount}");
    let mut before = String::new();
    at_version(c, "1.37", || {
        create("tuned")?;
        c.await_json("pod tuned", "{.status.phase}", "Running")?;
        before = state()?;
        c.k("exec tuned -- touch /v/kept").map(drop)
    })?;
    let is_untouched = || {
        eventually(PATIENCE, || contains(&c.k("exec tuned -- ls /v")?, &["kept"]))?;
        ensure!(state()? == before, "the container was restarted");
        Ok(())
    };
    at_version(c, "1.36", || {
        create("refused")?;
        c.await_json("pod refused", "{.status.reason}", "SysctlForbidden")?;
        is_untouched()
    })?;
    at_version(c, "1.37", || is_untouched().and_then(|()| watch_deletion(c, "tuned")))?;
    c.k("delete pod refused").map(drop)
}

/// Deletes a pod while a client of the Pods API watches it.
fn watch_deletion(c: &Cluster, pod: &str) -> anyhow::Result<()> {
    contains(&c.sh_in("node-2", "stat -c '%a %U' /var/lib/kubelet/pods-api")?, &["700 root"])?;
    let mut command = Command::new(PYTHON);
    command.arg("-B").args(["tests/e2e/src/cases/pods_api.py", "proto/plugins"].map(|path| c.root().join(path)));
    command.arg(c.k(&format!("get pod {pod} -o jsonpath={{.metadata.uid}}"))?);
    let client = c.background_in("node-2", command)?;
    client.await_text("INITIAL_SYNC_COMPLETE")?;
    contains(&client.text(), &["listed 1\nfound True\nNOT_FOUND\nADDED\n"])?;
    c.k(&format!("label pod {pod} changed=yes"))?;
    client.await_text("MODIFIED")?;
    c.k(&format!("delete pod {pod}"))?;
    client.await_text("DELETED").map(drop)
}
