//! Ends the pods in the order of their priorities before the machine goes down.
//!
//! logind delays a shutdown for whoever holds a lock, and says when one begins. Both are had through systemd's own tools.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, bail};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasNode, HasSettings, HasShutdown};
use kubelet_config::settings::Settings;
use kubelet_devices::dra;
use kubelet_pods::manager::Pods;
use kubelet_volumes::csi;
use podsync::{pod as spec, shutdown};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

dependencies! {
    /// Dependencies of graceful node shutdown.
    pub trait ShutdownDeps: HasNode + HasSettings + HasShutdown {}
}

const LOGIND: [&str; 3] = ["org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"];
const RETRY: Duration = Duration::from_secs(30);
/// For the last words about the pods to reach the API server.
const REPORT: Duration = Duration::from_secs(1);

pub async fn run(deps: Arc<dyn ShutdownDeps>, pods: Arc<Pods>) {
    loop {
        let Err(error) = follow(&*deps, &pods).await;
        tracing::warn!(error = format!("{error:#}"), "graceful node shutdown is unavailable");
        tokio::time::sleep(RETRY).await;
    }
}

/// The lock is held until `cat` has nobody left to read from: so also no longer than this process lives.
fn lock() -> anyhow::Result<Child> {
    let mut command = Command::new("systemd-inhibit");
    command.args([
        "--what=shutdown",
        "--mode=delay",
        "--who=kubelet",
        "--why=Kubelet needs time to handle node shutdown",
        "cat",
    ]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().context("failed to run systemd-inhibit")
}

async fn follow(deps: &dyn ShutdownDeps, pods: &Pods) -> anyhow::Result<std::convert::Infallible> {
    check_delay(deps.settings()).await?;
    let [name, path, interface] = LOGIND;
    let signal =
        format!("--match=type=signal,sender={name},path={path},interface={interface},member=PrepareForShutdown");
    let mut monitor = Command::new("busctl");
    monitor.args(["monitor", "--json=short", &signal]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut monitor = monitor.kill_on_drop(true).spawn().context("failed to run busctl")?;
    let mut lines = BufReader::new(monitor.stdout.take().expect("it is piped")).lines();
    let mut held = Some(lock()?);
    while let Some(line) = lines.next_line().await? {
        let said: Value = serde_json::from_str(&line).unwrap_or_default();
        let Some(begins) = said["payload"]["data"][0].as_bool().filter(|_| said["member"] == "PrepareForShutdown")
        else {
            continue;
        };
        deps.is_shutting_down().store(begins, Ordering::Relaxed);
        deps.node().report();
        if begins {
            end_pods(deps.settings(), pods).await;
            held.take();
        } else if held.is_none() {
            // It has been called off.
            held = Some(lock()?);
        }
    }
    bail!("lost connection to the system D-Bus")
}

async fn check_delay(settings: &Settings) -> anyhow::Result<()> {
    let asked = Command::new("busctl").arg("get-property").args(LOGIND).arg("InhibitDelayMaxUSec").output().await;
    let asked = asked.context("failed to run busctl")?;
    let micros = String::from_utf8_lossy(&asked.stdout).trim_start_matches("t ").trim().parse::<u64>();
    let has = micros.with_context(|| {
        format!("failed to get InhibitDelayMaxUSec from logind: {}", String::from_utf8_lossy(&asked.stderr).trim())
    })? / 1_000_000;
    let needs: u64 = settings.shutdown.iter().map(|period| u64::from(period.shutdown_grace_period_seconds)).sum();
    if has < needs {
        tracing::warn!(
            "logind delays shutdown by only {has} s, less than the shutdown grace period; set \
             InhibitDelayMaxSec={needs} in logind.conf"
        );
    }
    Ok(())
}

/// Static pods go with the machine: they are to be there again when it is back.
async fn end_pods(settings: &Settings, pods: &Pods) {
    let periods = &settings.shutdown;
    for (turn, period) in periods.iter().enumerate() {
        let (seconds, mut due) = (period.shutdown_grace_period_seconds, pods.active_except(""));
        due.retain(|pod| !spec::is_static(pod) && shutdown::turn(periods, pod) == turn);
        tracing::info!(pods = due.len(), priority = period.priority, "terminating pods for node shutdown");
        let entries: Vec<_> =
            due.iter().filter_map(|pod| Some((pods.get(spec::uid(pod))?, spec::grace_period(pod)))).collect();
        entries.iter().for_each(|(entry, own)| entry.evict(shutdown::ended(), i64::from(seconds).min(*own)));
        let ended = async {
            // The drivers' own pods may be next.
            let holds = |uid| csi::are_held(settings, uid) || dra::are_held(settings, uid);
            while entries.iter().any(|(entry, _)| entry.view().runtime.any_running() || holds(&entry.uid)) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_secs(seconds.into()), ended).await;
    }
    tokio::time::sleep(REPORT).await;
}
