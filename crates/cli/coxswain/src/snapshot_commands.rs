//! The `coxswain snapshot` commands.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::daemon_flags::STORE_CLIENT_FILES;
use host_setup::rest::{each, has_condition};
use host_setup::store_client::{self, TlsFiles};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::catalog::Selector;
use crate::cluster::Cluster;
use crate::config::NodeSettings;
use crate::snapshot::{self, ReadyPods, Record};
use crate::steps::Steps;
use crate::{down, host, names, preflight, unit, units, up, volumes};

/// How long the pods that were Ready in a snapshot have to become Ready again.
const POD_DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Save the objects, volumes and images of a running cluster. This restarts the cluster and its pods
    Save {
        /// Name of the new snapshot
        #[arg(value_parser = names::parse_name)]
        snapshot: String,
        #[command(flatten)]
        grace: down::Grace,
    },
    /// Discard everything since a snapshot, start the cluster, and wait until the snapshot's pods are Ready
    ///
    /// Pods are killed without a grace period. Settings, certificates and mounted host directories are not reset.
    Reset {
        /// Name of the snapshot
        #[arg(value_parser = names::parse_name)]
        snapshot: String,
    },
    /// List the cluster's snapshots
    #[command(visible_alias = "ls")]
    List,
    /// Delete a snapshot
    Delete {
        /// Name of the snapshot
        #[arg(value_parser = names::parse_name)]
        snapshot: String,
    },
}

impl Command {
    /// Returns the output as JSON and as text.
    pub fn run(self, selector: &Selector) -> anyhow::Result<(Value, String)> {
        let (warnings, name, result) = match self {
            Self::Save { snapshot, grace } => (save(selector, &snapshot, grace)?, snapshot, "saved"),
            Self::Reset { snapshot } => (reset(selector, &snapshot)?, snapshot, "restored"),
            Self::List => return Ok(list(&selector.load()?)),
            Self::Delete { snapshot } => {
                let (cluster, _lock) = selector.lock()?;
                snapshot::delete(&cluster, &snapshot)?;
                (Vec::new(), snapshot, "deleted")
            }
        };
        Ok((json!({"name": name, "result": result, "warnings": warnings}), format!("snapshot/{name} {result}\n")))
    }
}

fn list(cluster: &Cluster) -> (Value, String) {
    let load = |name: String| {
        let record = snapshot::load(cluster, &name).inspect_err(|error| eprintln!("warning: {error:#}")).ok()?;
        Some([name, format!("{:.0}", record.created), record.apply_to(cluster).kubernetes_version().to_string()])
    };
    let rows = Vec::from_iter(snapshot::names(cluster).into_iter().filter_map(load));
    let json = rows
        .iter()
        .map(|[name, created, version]| json!({"name": name, "created": created, "kubernetesVersion": version}));
    (json.collect(), host_setup::table::render(["NAME", "CREATED", "KUBERNETES"], rows.into_iter()))
}

fn save(selector: &Selector, name: &str, grace: down::Grace) -> anyhow::Result<Vec<String>> {
    let (cluster, lock) = selector.lock()?;
    let [up, delete] = ["up", &format!("snapshot delete {name}")].map(|verb| cluster.command_hint(verb));
    let is_new = !snapshot::names(&cluster).iter().any(|other| other == name);
    ensure!(is_new, "snapshot {name} already exists; choose another name, or run `{delete}`");
    let is_running = unit::running(&cluster, "kube-apiserver").is_some() && !snapshot::is_resetting(&cluster);
    ensure!(is_running, "cluster {} is not running; start it with `{up}`", cluster.name);
    check_restart(&cluster)?;
    let pods = if cluster.has_nodes() { cluster.api()?.list("/api/v1/pods")? } else { Vec::new() };
    let record = Record::of(&cluster, ready_pods(&pods), Timestamp::now());

    let (is_supervised, mut steps) = (is_supervised(&cluster), Steps::new(2 + usize::from(cluster.has_nodes())));
    let mut warnings = if cluster.has_nodes() { down::stop_all_pods(&mut steps, &cluster, grace)? } else { Vec::new() };
    steps.step("stop the cluster", &cluster, &[], || {
        // Without this the snapshot is only larger, and a reset slower.
        let _ = discard_store_history(&cluster);
        down::stop(&cluster)
    })?;
    let saved = steps.step("save the snapshot", &cluster, &[], || snapshot::save(&cluster, name, &record));
    let started = up::start_again(&cluster, is_supervised);
    saved.and(started.with_context(|| format!("saved snapshot {name}, but the cluster did not start; run `{up}`")))?;
    drop(lock);
    warnings.extend(wait_for_pods(&cluster, &record.ready_pods)?);
    for mount in volumes::kind_mounts(&cluster, &NodeSettings::load(&cluster.dir)?) {
        let warning = format!("the snapshot excludes the volumes in the host's {}", mount.source.display());
        eprintln!("warning: {warning}");
        warnings.push(warning);
    }
    Ok(warnings)
}

/// Every reset would copy and load the earlier revisions, which no client can read after a restart.
fn discard_store_history(cluster: &Cluster) -> anyhow::Result<()> {
    let [ca, cert, key] = STORE_CLIENT_FILES.map(|file| cluster.pki().join(file).display().to_string());
    store_client::compact_and_defragment(&units::store_urls(cluster), TlsFiles::new(&ca, &cert, &key))
}

fn reset(selector: &Selector, name: &str) -> anyhow::Result<Vec<String>> {
    let (cluster, lock) = selector.lock()?;
    let record = snapshot::load(&cluster, name)?;
    check_restart(&record.apply_to(&cluster))?;

    let (is_supervised, mut steps) = (is_supervised(&cluster), Steps::new(3));
    steps.step("copy the snapshot", &cluster, &[], || snapshot::prepare_reset(&cluster, name, &record))?;
    steps.step("stop the cluster", &cluster, &[], || {
        std::thread::scope(|scope| {
            let syncing = scope.spawn(|| snapshot::sync_draft(&cluster));
            down::kill(&cluster)?;
            let synced = syncing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            synced.with_context(|| format!("the cluster was not reset; start it with `{}`", cluster.command_hint("up")))
        })
    })?;
    let restored = steps.step("replace the cluster's data", &cluster, &[], || snapshot::reset(&cluster))?;
    std::thread::scope(|scope| {
        scope.spawn(|| up::warn_on_failure(snapshot::clean_up(&restored)));
        up::start_again(&restored, is_supervised)
    })
    .with_context(|| format!("the cluster was reset, but did not start; run `{}`", cluster.command_hint("up")))?;
    drop(lock);
    wait_for_pods(&restored, &record.ready_pods)
}

/// Runs the checks that must pass before the cluster is stopped.
fn check_restart(cluster: &Cluster) -> anyhow::Result<()> {
    snapshot::check_supported(cluster)?;
    preflight::check(&Cluster { bin: host::bin_dir()?, ..cluster.clone() }, &NodeSettings::load(&cluster.dir)?)
}

/// False for a cluster that runs with `--no-restart`.
fn is_supervised(cluster: &Cluster) -> bool {
    cluster.pid_file(unit::SUPERVISOR).exists() || !unit::any_running(cluster)
}

/// The step that waits for the pods of a snapshot. Returns a warning if some do not become Ready.
fn wait_for_pods(cluster: &Cluster, before: &ReadyPods) -> anyhow::Result<Vec<String>> {
    if before.is_empty() {
        return Ok(Vec::new());
    }
    let ((), warnings) = Steps::new(1).step_with_progress("wait for the pods", cluster, &[], |progress| {
        let api = cluster.api()?;
        let ready = host_setup::system::retry(POD_DEADLINE, || {
            let pods = api.list("/api/v1/pods")?;
            let name = |pod: &Value| [&pod["metadata"]["namespace"], &pod["metadata"]["name"]].map(text).join("/");
            let pending = Vec::from_iter(pods.iter().filter(|pod| is_restarting(pod, before)).map(name));
            ensure!(pending.is_empty(), "not Ready: {}", pending.join(", "));
            Ok(())
        });
        if let Err(error) = ready {
            progress.warn(format!("failed to wait for the snapshot's pods: {error:#}"));
        }
        Ok(())
    })?;
    Ok(warnings)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn running_containers(pod: &Value) -> BTreeSet<String> {
    let running = each(&pod["status"]["containerStatuses"]).filter(|status| status["state"]["running"].is_object());
    running.map(|status| text(&status["containerID"])).collect()
}

fn ready_pods(pods: &[Value]) -> ReadyPods {
    let ready = pods.iter().filter(|pod| has_condition(pod, "Ready"));
    ready.map(|pod| (text(&pod["metadata"]["uid"]), running_containers(pod))).collect()
}

/// Whether a pod that was Ready before the restart has yet to be Ready again.
///
/// Its stored status says Ready until the kubelet updates it, so the containers must be new too.
fn is_restarting(pod: &Value, before: &ReadyPods) -> bool {
    let Some(old) = before.get(&text(&pod["metadata"]["uid"])) else { return false };
    let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    let is_ready = has_condition(pod, "Ready") && running_containers(pod).is_disjoint(old);
    !has_ended && !is_ready
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, phase: &str, ready: &str, container: &str) -> Value {
        json!({"metadata": {"uid": uid}, "status": {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": ready}],
            "containerStatuses": [{"containerID": container, "state": {"running": {}}}]}})
    }

    #[test]
    fn a_reset_waits_only_for_pods_that_were_ready_and_ignores_their_stored_status() {
        let before = ready_pods(&[pod("a", "Running", "True", "old"), pod("broken", "Running", "False", "x")]);
        for (pod, expected) in [
            (pod("a", "Running", "True", "old"), true),
            (pod("a", "Running", "False", "new"), true),
            (pod("a", "Running", "True", "new"), false),
            (pod("a", "Failed", "False", "old"), false),
            (pod("broken", "Running", "False", "x"), false),
        ] {
            assert_eq!(is_restarting(&pod, &before), expected, "{pod}");
        }
    }
}
