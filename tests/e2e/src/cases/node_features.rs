//! The kubelet's resource managers, pod resources API, device health, checkpoints and tracing, on the second node.

use std::fs;
use std::process::Command;

use anyhow::ensure;
use serde_json::{Value, json};

use super::clients::PYTHON;
use super::devices::{ONE_DEVICE, plugin, pod, runs};
use super::pressure::restarted_with;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

const KUBELET: &str = "/api/v1/nodes/node-2/proxy";

const FLAGS: &str = "--topology-manager-policy=single-numa-node --cpu-manager-policy=static --reserved-cpus=0
    --memory-manager-policy=Static --reserved-memory=0:memory=1Mi --eviction-hard=memory.available<1Mi
    --cpu-cfs-quota-period=50ms --registry-qps=5 --image-credential-provider-bin-dir=/bin";

const PROVIDER: &str = r#"apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
- name: sh
  apiVersion: credentialprovider.kubelet.k8s.io/v1
  args: [-c, 'cat >DIR/provider-request; echo "$0"', '{"cacheKeyType": "Image"}']
  matchImages: [docker.io]
  defaultCacheDuration: 1m
  tokenAttributes: {serviceAccountTokenAudience: registry, requireServiceAccount: true, cacheType: Token}
"#;

fn pod_resources(c: &Cluster, pod: &str) -> anyhow::Result<Value> {
    let root = c.root().display();
    let script = format!("{PYTHON} -B {root}/tests/e2e/src/cases/pod_resources.py {root}/proto/plugins {pod}");
    let responses: Value = serde_json::from_str(&c.sh_in("node-2", &script)?)?;
    ensure!(responses["absent"] == "pod absent in namespace default not found", "{responses}");
    let listed = responses["list"]["podResources"].as_array();
    ensure!(listed.is_some_and(|pods| pods.contains(&responses[pod])), "{responses}");
    Ok(responses)
}

/// The driver serves only the v1beta1 API.
pub fn dra_device_health_reaches_the_pod_status(c: &Cluster) -> anyhow::Result<()> {
    let (driver, report) = (plugin(c, "beta-claims")?, c.dir().join("nodes/node-2/health.json"));
    let shows = |health: &str| {
        let status = "..allocatedResourcesStatus[0]";
        let path = format!("{{{status}.name}} {{..resourceID}} {{..health}}:{{{status}..message}}");
        c.await_json("pod monitored", &path, &format!("claim:gpu/one example.com/gpu=gpu-0 {health}"))
    };
    c.apply(ONE_DEVICE)?;
    let claims = "resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]";
    c.apply(&pod("monitored", "resources: {claims: [{name: gpu, request: one}]}", claims))?;
    runs(c, "monitored")?;
    shows("Unknown:")?;
    fs::write(&report, r#"{"health": "HEALTHY"}"#)?;
    shows("Healthy:")?;
    fs::write(&report, r#"{"health": "UNHEALTHY", "message": "hot", "health_check_timeout_seconds": 1}"#)?;
    shows("Unhealthy:hot")?;
    fs::remove_file(&report)?;
    let claim = &pod_resources(c, "monitored")?["monitored"]["containers"][0]["dynamicResources"][0];
    let device = json!({"driverName": "gpu.example.com", "poolName": "node-2", "deviceName": "gpu-0",
        "cdiDevices": [{"name": "example.com/gpu=gpu-0"}]});
    ensure!(claim["claimResources"] == json!([device]), "{claim}");
    shows("Unknown:")?;
    c.k("delete pod monitored")?;
    driver.await_text("NodeUnprepareResources")?;
    c.await_json("resourceclaims", "{.items[*].metadata.name}", "")?;
    c.k("delete resourceslice/gpus deviceclass/gpu")?;
    driver.stop()
}

/// The checks share one kubelet restart. A proxy in front of containerd receives checkpoint requests and spans.
pub fn optional_kubelet_features_work_together(c: &Cluster) -> anyhow::Result<()> {
    let dir = c.dir().join("nodes/node-2").display().to_string();
    let mut proxy = Command::new(PYTHON);
    proxy.arg("-B").arg(c.root().join("tests/e2e/src/cases/only_cri.py"));
    proxy.args([format!("{dir}/proxy.sock"), format!("{dir}/containerd/containerd.sock")]).arg("split");
    let proxy = Background::start(proxy)?;
    proxy.await_text("listening")?;
    fs::write(format!("{dir}/provider.yaml"), PROVIDER.replace("DIR", &dir))?;
    let tracing = format!("{{endpoint: 'unix://{dir}/proxy.sock', samplingRatePerMillion: 1000000}}");
    let fields = format!("tracing: {tracing}\nenableSystemLogQuery: true\nfailSwapOn:");
    let mut flags = Vec::from_iter(FLAGS.split_whitespace().map(str::to_owned));
    flags.push(format!("--container-runtime-endpoint={dir}/proxy.sock"));
    flags.push(format!("--image-credential-provider-config={dir}/provider.yaml"));
    let mut kubelet = restarted_with(c, "failSwapOn:", &fields, &flags)?;
    let checked = (|| {
        check_alignment(c)?;
        check_quota_and_pull(c)?;
        check_endpoints(c, &proxy)?;
        check_node_status(c)?;
        c.k("delete pod aligned unaligned throttled")?;
        let spans = ["syncPod", "k8s.pod.name", "/checkpoint", "traced /runtime.v1.RuntimeService/RunPodSandbox"];
        eventually(PATIENCE, || contains(&proxy.text(), &spans))
    })();
    kubelet.kill()?;
    kubelet.wait()?;
    c.xtask_up(&[]).and(checked)
}

/// Device `a` is on NUMA node 0. The plugin prefers `b`, which is on none.
fn check_alignment(c: &Cluster) -> anyhow::Result<()> {
    let _dongles = plugin(c, "devices")?;
    c.await_json("node node-2", "{.status.allocatable.example\\.com/dongle}", "2")?;
    c.apply(&pod(
        "aligned",
        "resources: {limits: {cpu: '1', memory: 32Mi, example.com/dongle: 1}}",
        "nodeName: node-2",
    ))?;
    runs(c, "aligned")?;
    c.apply(&pod("unaligned", "resources: {limits: {example.com/dongle: 1}}", "nodeName: node-2"))?;
    let (responses, topology) = (pod_resources(c, "aligned")?, json!({"nodes": [{}]}));
    let (container, allocatable) = (&responses["aligned"]["containers"][0], &responses["allocatable"]);
    let device = json!({"resourceName": "example.com/dongle", "deviceIds": ["a"], "topology": topology});
    let memory = json!({"memoryType": "memory", "size": "33554432", "topology": topology});
    ensure!(container["devices"] == json!([device]) && container["memory"] == json!([memory]), "{container}");
    ensure!(allocatable["devices"][0] == device && allocatable["devices"][2].is_null(), "{allocatable}");
    ensure!(allocatable["cpuIds"][0] == "1" && allocatable["memory"][0]["topology"] == topology, "{allocatable}");
    let cpus = format!("Cpus_allowed_list:\t{}\n", container["cpuIds"][0].as_str().unwrap_or_default());
    contains(&c.k("exec aligned -- cat /proc/1/status")?, &[&cpus, "Mems_allowed_list:\t0\n"])?;
    let resources = json!({"limits": {"memory": "64Mi"}, "requests": {"memory": "64Mi"}});
    let resize = json!({"spec": {"containers": [{"name": "shell", "resources": resources}]}});
    c.k(&format!("patch pod aligned --subresource=resize -p {resize}"))?;
    c.await_json("pod aligned", r#"{.status.conditions[?(@.type=="PodResizePending")].reason}"#, "Infeasible")?;
    c.await_json("pod unaligned", "{.status.phase} {.status.reason}", "Failed TopologyAffinityError")
}

/// The projected volume allows the node to request a token for the provider's audience.
fn check_quota_and_pull(c: &Cluster) -> anyhow::Result<()> {
    let volume = "{name: t, projected: {sources: [{serviceAccountToken: {audience: registry, path: t}}]}}";
    let container = "imagePullPolicy: Always, resources: {requests: {cpu: '0'}, limits: {cpu: 500m}}";
    c.apply(&pod("throttled", container, &format!("nodeName: node-2, volumes: [{volume}]")))?;
    runs(c, "throttled")?;
    let script = "cd /sys/fs/cgroup; echo $(cat cpu.max || cat cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us)";
    contains(&c.kubectl(&["exec", "throttled", "--", "sh", "-c", script])?, &["25000 50000"])?;
    contains(&fs::read_to_string(c.dir().join("nodes/node-2/provider-request"))?, &[r#""serviceAccountToken":"ey"#])
}

fn check_node_status(c: &Cluster) -> anyhow::Result<()> {
    let summary: Value = c.k(&format!("get --raw {KUBELET}/stats/summary"))?.parse()?;
    let runtime = &summary["node"]["runtime"];
    ensure!(runtime["containerFs"]["usedBytes"] == 7 && runtime["imageFs"]["usedBytes"] != 7, "{runtime}");
    contains(&c.k("get node node-2 -o=jsonpath={.status.declaredFeatures}")?, &["ExtendWebSocketsToKubelet"])?;
    for capacity in [Some("4"), None] {
        let patch = json!({"status": {"capacity": {"example.com/seats": capacity}}});
        c.k(&format!("patch node node-2 --subresource=status -p {patch}"))?;
        c.await_json("node node-2", "{.status.allocatable.example\\.com/seats}", capacity.unwrap_or_default())?;
    }
    Ok(())
}

fn check_endpoints(c: &Cluster, proxy: &Background) -> anyhow::Result<()> {
    let checkpoint = |target: &str| c.k(&format!("create -f /dev/null --raw {KUBELET}/checkpoint/default/{target}"));
    let archive = "/var/lib/kubelet/checkpoints/checkpoint-aligned_default-shell-";
    contains(&checkpoint("aligned/shell?timeout=9")?, &[&format!(r#"{{"items":["{archive}"#)])?;
    let id = c.k("get pod aligned -o=jsonpath={..containerID}")?.replace("containerd://", "");
    eventually(PATIENCE, || contains(&proxy.text(), &[&id, archive]))?;
    contains(&c.sh_in("node-2", "stat -c %a /var/lib/kubelet/checkpoints")?, &["700"])?;
    for (target, expected) in
        [("absent/shell", "NotFound"), ("aligned/absent", "NotFound"), ("unaligned/shell", "checkpointing of")]
    {
        contains(&format!("{:?}", checkpoint(target).err()), &[expected])?;
    }
    for (path, expected) in [
        ("flagz", "registry-qps=5"),
        ("statusz", "Binary version"),
        ("logs/?query=kubelet", "kubelet started"),
        ("logs/?query=absent", "log not found for absent"),
        ("metrics", "kubelet_memory_manager_pinning_requests_total "),
    ] {
        contains(&c.k(&format!("get --raw {KUBELET}/{path}"))?, &[expected])?;
    }
    contains(&fs::read_to_string(c.dir().join("nodes/node-2/pressed.log"))?, &["--registry-qps has no effect"])
}

pub fn a_csi_volume_limit_is_refreshed(c: &Cluster) -> anyhow::Result<()> {
    let (driver, marker) = (plugin(c, "volumes")?, c.dir().join("nodes/node-2/fewer-volumes"));
    c.await_json("csinode node-2", "{..count}", "5")?;
    fs::write(&marker, "")?;
    c.apply(
        "{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: disk.example.com},
          spec: {nodeAllocatableUpdatePeriodSeconds: 10}}",
    )?;
    c.await_json("csinode node-2", "{..count}", "3")?;
    fs::remove_file(marker)?;
    c.k("delete csidriver disk.example.com")?;
    driver.stop()
}
