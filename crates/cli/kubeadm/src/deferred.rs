//! Handles API writes that admission refused during a command, which warns and goes on. `kube-certs` retries them.
//!
//! Each is a file in `/etc/kubernetes`, so it survives a reboot. Repeated writes pass through admission like any other.

use std::path::PathBuf;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::rest::{self, Api, Refused};
use host_setup::{files, system};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::config::Host;
use crate::{addons, cluster_state, paths};

/// The total time for which a step waits for writes, which an unreachable webhook can delay one by one.
const STEP_LIMIT: Duration = Duration::from_secs(20);
/// The total time to wait for writes in a new cluster, which has no webhooks, and in background retries.
const LONG_LIMIT: Duration = Duration::from_secs(600);
const RETRY_FIRST: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(tag = "write", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum DeferredWrite {
    /// Makes this host the only control-plane node in `kubeadm-config`, as long as that has the backup's epoch.
    RestoredConfig {
        backup_epoch: String,
    },
    /// The change to `kubeadm-config` that is recorded in the current release.
    Config,
    ConfigFormat,
    ServerAddress,
    NodeLabels,
    Addons(addons::Options),
}

#[derive(Deserialize, Serialize)]
struct DeferralRecord {
    #[serde(flatten)]
    write: DeferredWrite,
    /// The error with which admission control first refused the write.
    reason: String,
}

impl DeferredWrite {
    fn path(&self) -> PathBuf {
        let [restored, config, format, address, labels, addons] = paths::DEFERRED_WRITES;
        paths::etc(match self {
            Self::RestoredConfig { .. } => restored,
            Self::Config => config,
            Self::ConfigFormat => format,
            Self::ServerAddress => address,
            Self::NodeLabels => labels,
            Self::Addons(_) => addons,
        })
    }

    pub fn is_deferred(&self) -> bool {
        self.path().exists()
    }

    fn describe(&self) -> &'static str {
        match self {
            Self::NodeLabels => "the control-plane labels of this Node",
            Self::Addons(_) => "the add-ons",
            _ => "ConfigMap kube-system/kubeadm-config",
        }
    }

    fn send(&self, api: &Api, host: &Host) -> anyhow::Result<()> {
        match self {
            Self::RestoredConfig { backup_epoch } if cluster_state::epoch(api)? != *backup_epoch => Ok(()),
            Self::RestoredConfig { .. } => cluster_state::initialize(api, host),
            Self::Config => cluster_state::finish_upload(api),
            Self::ConfigFormat => cluster_state::upgrade_format(api),
            Self::ServerAddress => cluster_state::set_server(api, host.name(), Some(host.address())),
            Self::NodeLabels => label_node(api, host),
            Self::Addons(options) => addons::sync(api, host, *options),
        }
    }

    /// Makes the write, or defers it if it is refused. Other errors are retried until `timeout`.
    pub fn write_or_defer(self, host: &Host, timeout: Duration) -> anyhow::Result<()> {
        self.clone().defer_if_refused(host, timeout, &|api| self.send(api, host))
    }

    /// Runs `work`, and defers this write, which completes it, if that is refused.
    pub fn defer_if_refused(
        self,
        host: &Host,
        timeout: Duration,
        work: &dyn Fn(&Api) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let limit = if matches!(self, Self::Addons(options) if options.is_new) { LONG_LIMIT } else { STEP_LIMIT };
        let refused = system::retry(timeout, || Refused::from_result(work(&host.api()?.with_write_limit(limit))))?;
        let Some(refused) = refused else { return files::remove(self.path()) };
        eprintln!(
            "warning: could not update {}: {refused}\nkube-certs repeats this update until admission accepts it, \
             and `kubeadm doctor` reports it until then.",
            self.describe()
        );
        let path = self.path();
        files::write(
            &path,
            &json!(DeferralRecord { write: self, reason: refused.to_string() }).to_string(),
            files::PRIVATE,
        )
    }
}

fn label_node(api: &Api, host: &Host) -> anyhow::Result<()> {
    let path = format!("/api/v1/nodes/{}", host.name());
    if api.find(&path)?.is_none()
        && let Some(refused) = rest::refusal_of_kubelet(Api::from_file(&paths::etc("kubelet.conf"))?, host.name())
    {
        return Err(refused.into());
    }
    let labels = json!({"node-role.kubernetes.io/control-plane": "", "node.kubernetes.io/exclude-from-external-load-balancers": ""});
    api.merge(&path, &json!({"metadata": {"labels": labels}})).map(drop)
}

fn load(name: &str) -> anyhow::Result<Option<DeferralRecord>> {
    let path = paths::etc(name);
    let record = files::read(&path)?.map(|text| serde_json::from_str(&text)).transpose();
    record.with_context(|| format!("{} is corrupt: delete it, and run `kubeadm upgrade apply`", path.display()))
}

/// The check of `kubeadm doctor`.
pub fn check(_: &Host) -> anyhow::Result<String> {
    let mut waiting = Vec::new();
    for name in paths::DEFERRED_WRITES {
        waiting
            .extend(load(name)?.map(|it| format!("the update of {} is deferred: {}", it.write.describe(), it.reason)));
    }
    ensure!(waiting.is_empty(), "{}", waiting.join("; "));
    Ok("no deferred updates".to_owned())
}

/// Repeats one write, if it is deferred.
fn retry_write(name: &str, host: &Host) -> anyhow::Result<()> {
    let Some(DeferralRecord { write, .. }) = load(name)? else { return Ok(()) };
    write.send(&host.api()?.with_write_limit(LONG_LIMIT), host)?;
    tracing::info!(update = write.describe(), "completed a deferred update");
    files::remove(write.path())
}

/// Starts the thread that repeats deferred writes. Send to it when one may have been added.
pub fn spawn_retry_thread(host: Host) -> SyncSender<()> {
    let (wake, woken) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        while woken.recv().is_ok() {
            let (mut delay, mut logged) = (RETRY_FIRST, Vec::new());
            loop {
                let errors = paths::DEFERRED_WRITES.iter().filter_map(|name| retry_write(name, &host).err());
                let errors = Vec::from_iter(errors.map(|error| format!("{error:#}")));
                if errors.is_empty() {
                    break;
                }
                if errors != logged {
                    tracing::warn!(error = errors.join("; "), "a deferred update failed, will retry");
                }
                std::thread::sleep(delay);
                (delay, logged) = (RETRY_MAX.min(delay * 2), errors);
            }
        }
    });
    wake
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_format() -> anyhow::Result<()> {
        let addons = addons::Options { is_new: false, keeps_ingress_image: true };
        for (text, write) in [
            (
                r#""write": "restoredConfig", "backupEpoch": "1""#,
                DeferredWrite::RestoredConfig { backup_epoch: "1".into() },
            ),
            (r#""write": "nodeLabels""#, DeferredWrite::NodeLabels),
            (r#""write": "addons", "isNew": false, "keepsIngressImage": true"#, DeferredWrite::Addons(addons)),
        ] {
            let text = format!(r#"{{{text}, "reason": "denied"}}"#);
            let record: DeferralRecord = serde_json::from_str(&text)?;
            assert_eq!(record.write, write);
            assert_eq!(json!(record), serde_json::from_str::<serde_json::Value>(&text)?);
        }
        Ok(())
    }
}
