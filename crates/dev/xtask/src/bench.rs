//! `hack/up --bench`: measures the time from built binaries to the first running pod, and each daemon's memory.

use std::time::{Duration, Instant};

use anyhow::Context;
use coxswain::cluster::Cluster;
use coxswain::{host, unit};

use crate::images;

/// The daemons whose total memory is compared with [`BUDGET_MIB`].
const CONTROL_PLANE: [&str; 4] = ["kube-store", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];
const BUDGET_MIB: f64 = 150.0;
const FIRST_POD_TIME_GOAL: Duration = Duration::from_secs(10);
/// How long the daemons idle before their memory is measured.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

pub fn run(cluster: &Cluster, up: Duration) -> anyhow::Result<()> {
    images::import_user(&cluster.dir.join("images"), &cluster.node(1).dir.join("containerd/containerd.sock"))?;
    let started = Instant::now();
    let _ = kubectl(cluster, &["delete", "pod", "bench", "--ignore-not-found", "--now"]);
    let pin = format!(
        "--overrides={{\"spec\":{{\"nodeName\":null,\"nodeSelector\":{{\"kubernetes.io/hostname\":\"{}\"}}}}}}",
        cluster.node(1).name
    );
    kubectl(
        cluster,
        &[
            "run",
            "bench",
            &format!("--image={}", images::USER_IMAGE),
            "--image-pull-policy=Never",
            "--restart=Never",
            &pin,
            "--",
            "sleep",
            "3600",
        ],
    )?;
    kubectl(cluster, &["wait", "pod/bench", "--for=jsonpath={.status.phase}=Running", "--timeout=60s"])?;
    let pod = started.elapsed();
    let total = up + pod;
    println!(
        "\nfrom built binaries to the first user pod Running: {:.2} s (up {:.2} s, pod {:.2} s; goal {} s)",
        total.as_secs_f64(),
        up.as_secs_f64(),
        pod.as_secs_f64(),
        FIRST_POD_TIME_GOAL.as_secs()
    );
    kubectl(cluster, &["delete", "pod", "bench", "--now"])?;
    std::thread::sleep(IDLE_PERIOD);
    report_memory(cluster)
}

fn report_memory(cluster: &Cluster) -> anyhow::Result<()> {
    println!("\nresident memory at rest:");
    let mut control_plane = 0.0;
    for name in unit::units_with_pid_file(cluster) {
        let Some(pid) = unit::running(cluster, &name) else { continue };
        let mib = resident_kib(pid).with_context(|| name.clone())? as f64 / 1024.0;
        println!("  {name:<28} {mib:>7.1} MiB");
        if CONTROL_PLANE.contains(&name.as_str()) {
            control_plane += mib;
        }
    }
    println!("  {:<28} {control_plane:>7.1} MiB (budget {BUDGET_MIB} MiB)", "control plane together");
    Ok(())
}

/// Runs the real kubectl as the cluster's administrator.
fn kubectl(cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig().display());
    let cache = format!("--cache-dir={}", cluster.dir.join("kubectl-cache").display());
    let mut all = vec![kubeconfig.as_str(), cache.as_str()];
    all.extend(args);
    host::run("kubectl", &all)
}

/// Returns a process's resident memory.
fn resident_kib(pid: i32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).context("no VmRSS")?;
    line.trim().trim_end_matches(" kB").trim().parse().context("VmRSS")
}
