//! `node-bench`: measures pod startup latency against the same calls made directly to the runtime, and the kubelet's
//! resource use.
//!
//! It uses the first node of a `hack/up` cluster, and prints one line of JSON per row.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use cri::v1::{
    ContainerConfig, ContainerFilter, ContainerMetadata, ContainerStatusRequest, CreateContainerRequest, ImageSpec,
    LinuxPodSandboxConfig, LinuxSandboxSecurityContext, ListContainersRequest, PodSandboxConfig, PodSandboxMetadata,
    PodSandboxStatusRequest, RemovePodSandboxRequest, RunPodSandboxRequest, SecurityProfile, StartContainerRequest,
    StopPodSandboxRequest, security_profile::ProfileType,
};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, ListParams, PostParams, WatchEvent, WatchParams};
use serde_json::{Value, json};

const NODE: &str = "node-1";
const IMAGE: &str = "busybox:1.36";
const BURST_PODS: usize = 50;

/// Benchmark pod startup latency and kubelet resource usage
#[derive(Parser)]
struct Flags {
    /// Directory of a cluster started with hack/up
    #[arg(long)]
    dir: PathBuf,
    /// Number of pods to start sequentially
    #[arg(long, default_value_t = 50)]
    pods: usize,
    /// Number of rounds that start 50 pods concurrently
    #[arg(long, default_value = "6")]
    rounds: NonZeroUsize,
    /// Time in seconds over which the idle kubelet's resource usage is measured
    #[arg(long, default_value_t = 30)]
    seconds: u64,
}

/// A baseline that calls the runtime directly. Unlike a pod, it has no log, mounts, masked paths or cgroup of its own.
#[derive(Clone, Copy, Debug)]
enum RuntimeBaseline {
    /// Only names, an image and a command.
    Plain,
    /// Adds the seccomp profile that every kubelet requests for a sandbox, which runc compiles each time.
    Seccomp,
}

struct Node {
    flags: Flags,
    pods: Api<Pod>,
    cri: cri::Client,
    cgroup: String,
}

fn millis(from: Timestamp, to: Timestamp) -> f64 {
    to.duration_since(from).as_millis_f64()
}

fn quantile(mut all: Vec<f64>, share: f64) -> f64 {
    all.sort_by(f64::total_cmp);
    all[((all.len() as f64 * share).ceil() as usize).saturating_sub(1)].round()
}

fn print_line(line: &Value) {
    println!("{line}");
}

impl Node {
    /// Starts pods, and returns how long each took until a watch showed it as running.
    async fn time_pod_starts(&self, names: &[String]) -> Result<Vec<f64>> {
        let version = self.pods.list_metadata(&ListParams::default().limit(1)).await?.metadata.resource_version;
        let mut events = self.pods.watch(&WatchParams::default(), &version.unwrap_or_default()).await?.boxed();
        let (began, mut waiting, mut took) = (Timestamp::now(), BTreeSet::from_iter(names), Vec::new());
        let watched = async {
            while !waiting.is_empty() {
                let WatchEvent::Modified(pod) =
                    events.try_next().await?.context("the pod watch closed unexpectedly")?
                else {
                    continue;
                };
                let is_running = pod.status.is_some_and(|status| status.phase.as_deref() == Some("Running"));
                if is_running && waiting.remove(&pod.metadata.name.unwrap_or_default()) {
                    took.push(millis(began, Timestamp::now()));
                }
            }
            Ok(())
        };
        futures::try_join!(try_join_all(names.iter().map(|name| self.create(name))), watched)?;
        Ok(took)
    }

    async fn create(&self, name: &str) -> Result<()> {
        let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "infinity"]});
        let spec = json!({"nodeName": NODE, "terminationGracePeriodSeconds": 1, "containers": [container]});
        let pod = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))?;
        self.pods.create(&PostParams::default(), &pod).await.map(drop).context("cannot create a pod")
    }

    async fn delete_pods(&self) -> Result<()> {
        self.pods.delete_collection(&DeleteParams::default(), &ListParams::default()).await?;
        while !self.pods.list_metadata(&ListParams::default().limit(1)).await?.items.is_empty() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// Splits a pod's startup by the runtime's timestamps: until the sandbox is created, the container is created, it
    /// runs, and the watch shows that.
    async fn stages(&self, name: &str, began: Timestamp, took: f64) -> Result<[f64; 4]> {
        let label_selector = HashMap::from([("io.kubernetes.pod.name".to_owned(), name.to_owned())]);
        let filter = Some(ContainerFilter { label_selector, ..ContainerFilter::default() });
        let found = self
            .cri
            .list_containers(ListContainersRequest { filter })
            .await?
            .containers
            .pop()
            .context("no container")?;
        let request = PodSandboxStatusRequest { pod_sandbox_id: found.pod_sandbox_id, verbose: false };
        let sandbox = self.cri.pod_sandbox_status(request).await?.status.unwrap_or_default();
        let request = ContainerStatusRequest { container_id: found.id, verbose: false };
        let container = self.cri.container_status(request).await?.status.unwrap_or_default();
        let since = |nanos: i64| (i128::from(nanos) - began.as_nanosecond()) as f64 / 1e6;
        let [a, b, c] = [sandbox.created_at, container.created_at, container.started_at].map(since);
        Ok([a, b - a, c - b, took - c])
    }

    /// Makes the three CRI calls that every kubelet needs. Returns the sandbox, and how long they took.
    async fn start_via_runtime(&self, name: &str, baseline: RuntimeBaseline) -> Result<(String, f64)> {
        let began = Timestamp::now();
        let name = format!("{name}-{baseline:?}");
        let seccomp = SecurityProfile { profile_type: ProfileType::RuntimeDefault.into(), ..Default::default() };
        let with_seccomp = LinuxSandboxSecurityContext { seccomp: Some(seccomp), ..Default::default() };
        let security_context = matches!(baseline, RuntimeBaseline::Seccomp).then_some(with_seccomp);
        let sandbox = Some(PodSandboxConfig {
            metadata: Some(PodSandboxMetadata { name: name.clone(), uid: name, namespace: "floor".into(), attempt: 0 }),
            linux: Some(LinuxPodSandboxConfig {
                cgroup_parent: self.cgroup.clone(),
                security_context,
                ..Default::default()
            }),
            ..PodSandboxConfig::default()
        });
        let request = RunPodSandboxRequest { config: sandbox.clone(), runtime_handler: String::new() };
        let id = self.cri.run_pod_sandbox(request).await?.pod_sandbox_id;
        let config = Some(ContainerConfig {
            metadata: Some(ContainerMetadata { name: "c".into(), attempt: 0 }),
            image: Some(ImageSpec { image: IMAGE.into(), ..ImageSpec::default() }),
            command: vec!["sleep".into(), "infinity".into()],
            ..ContainerConfig::default()
        });
        let request = CreateContainerRequest { pod_sandbox_id: id.clone(), config, sandbox_config: sandbox };
        let container_id = self.cri.create_container(request).await?.container_id;
        self.cri.start_container(StartContainerRequest { container_id }).await?;
        Ok((id, millis(began, Timestamp::now())))
    }

    async fn remove_sandboxes(&self, sandboxes: Vec<String>) -> Result<()> {
        for id in sandboxes {
            self.cri.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
            self.cri.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: id }).await?;
        }
        Ok(())
    }

    /// Alternates between the kubelet and the baselines, so that all see the same machine load.
    async fn sequential_starts(&self) -> Result<()> {
        let (mut ours, mut baselines, mut stages, mut sandboxes) =
            (Vec::new(), [Vec::new(), Vec::new()], Vec::new(), Vec::new());
        for name in (0..self.flags.pods).map(|nth| format!("single-{nth}")) {
            for (baseline, times) in [RuntimeBaseline::Plain, RuntimeBaseline::Seccomp].into_iter().zip(&mut baselines)
            {
                let (sandbox, took) = self.start_via_runtime(&name, baseline).await?;
                times.push(took);
                sandboxes.push(sandbox);
            }
            let took = self.time_pod_starts(std::slice::from_ref(&name)).await?[0];
            stages.push(self.stages(&name, Timestamp::now() - Duration::from_secs_f64(took / 1e3), took).await?);
            ours.push(took);
        }
        let mut line = result_row("one by one", ours, baselines);
        for (at, stage) in ["until_sandbox", "until_created", "until_started", "until_seen"].into_iter().enumerate() {
            line["p50_by_stage"][stage] = json!(quantile(stages.iter().map(|of| of[at]).collect(), 0.5));
        }
        print_line(&line);
        self.remove_sandboxes(sandboxes).await?;
        self.delete_pods().await
    }

    /// Starts fifty pods through the kubelet or a baseline, and removes them afterward.
    async fn time_burst(&self, round: usize, baseline: Option<RuntimeBaseline>) -> Result<Vec<f64>> {
        let names: Vec<String> = (0..BURST_PODS).map(|nth| format!("many-{round}-{nth}")).collect();
        let Some(baseline) = baseline else {
            let times = self.time_pod_starts(&names).await?;
            return self.delete_pods().await.map(|()| times);
        };
        let (sandboxes, times) =
            try_join_all(names.iter().map(|name| self.start_via_runtime(name, baseline))).await?.into_iter().unzip();
        self.remove_sandboxes(sandboxes).await.map(|()| times)
    }

    /// The times within a burst are correlated, so a burst is one sample. Each round starts with a different one of the
    /// three methods.
    async fn concurrent_starts(&self) -> Result<()> {
        let sides = [None, Some(RuntimeBaseline::Plain), Some(RuntimeBaseline::Seccomp)];
        let mut bursts: [Vec<Vec<f64>>; 3] = Default::default();
        for round in 0..self.flags.rounds.get() {
            for side in (0..sides.len()).map(|turn| (round + turn) % sides.len()) {
                bursts[side].push(self.time_burst(round, sides[side]).await?);
            }
        }
        let medians = bursts.each_ref().map(|side| Vec::from_iter(side.iter().map(|one| quantile(one.clone(), 0.5))));
        let [ours, plain, with_seccomp] = bursts.map(|side| side.concat());
        let mut line = result_row("50 at once", ours, [plain, with_seccomp]);
        line["p50_by_round"] = json!({"pods": medians[0], "floor": medians[1], "floor_with_seccomp": medians[2]});
        print_line(&line);
        Ok(())
    }

    async fn idle_usage(&self) -> Result<()> {
        let pid = std::fs::read_to_string(self.flags.dir.join(format!("run/{NODE}.kubelet.pid")))?;
        let read =
            |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", pid.split(' ').next().unwrap_or_default()));
        let ticks =
            || Ok::<u64, std::io::Error>(read("stat")?.split(' ').skip(13).take(2).flat_map(str::parse::<u64>).sum());
        for (from, pods) in [(0, 10), (10, 50), (50, 110)] {
            self.time_pod_starts(&Vec::from_iter((from..pods).map(|nth| format!("resting-{nth}")))).await?;
            tokio::time::sleep(Duration::from_secs(2)).await;
            let before = ticks()?;
            tokio::time::sleep(Duration::from_secs(self.flags.seconds)).await;
            // A tick is a hundredth of a second.
            let percent = (ticks()? - before) as f64 / self.flags.seconds as f64;
            let status = read("status")?;
            let kib = status
                .lines()
                .find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok());
            let (percent, mib) = ((percent * 100.0).round() / 100.0, kib.map(|kib| kib / 1024));
            print_line(&json!({"row": "at rest", "pods": pods, "percent_of_a_core": percent, "resident_mib": mib}));
        }
        self.delete_pods().await
    }
}

fn result_row(name: &str, ours: Vec<f64>, baselines: [Vec<f64>; 2]) -> Value {
    let p50 = quantile(ours.clone(), 0.5);
    let [baseline, with_seccomp] = baselines.map(|all| {
        let baseline = quantile(all.clone(), 0.5);
        json!({"p50": baseline, "p99": quantile(all, 0.99), "ratio": (p50 / baseline * 100.0).round() / 100.0})
    });
    json!({"row": name, "unit": "ms", "p50": p50, "p99": quantile(ours, 0.99), "floor": baseline, "floor_with_seccomp": with_seccomp})
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let flags = Flags::parse();
    let dir = flags.dir.join("nodes").join(NODE);
    let config = std::fs::read_to_string(dir.join("kubelet.yaml"))
        .context("cannot read kubelet.yaml: --dir must be the directory of a hack/up cluster")?;
    let cgroup =
        config.lines().find_map(|line| line.strip_prefix("cgroupRoot: ")).context("kubelet.yaml has no cgroupRoot")?;
    let node = Node {
        pods: Api::namespaced(client::connect(&flags.dir.join("admin.conf"), "node-bench")?, "default"),
        cri: cri::Client::new(&dir.join("containerd/containerd.sock").to_string_lossy())?,
        cgroup: format!("{cgroup}/floor"),
        flags,
    };
    // The first pod pulls the image.
    node.time_pod_starts(&["first".to_owned()]).await?;
    node.delete_pods().await?;
    Box::pin(node.sequential_starts()).await?;
    Box::pin(node.concurrent_starts()).await?;
    node.idle_usage().await
}
