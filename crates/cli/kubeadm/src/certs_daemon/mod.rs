//! `kubeadm certs keep`, which the unit `kube-certs` runs. It renews the host's certificates before two thirds of their
//! lifetime have passed, and tracks the cluster's CAs and API servers. The other daemons only read the files, and
//! reload them when they change.
//!
//! On a control-plane node, it also maintains the endpoints of DNS and metrics, and probes the host's kube-dns
//! (`readiness`). It retries the writes that admission refused during a command (`deferred`), takes over the
//! backups of a node that is reset, and keeps the user's manifests applied.
//!
//! It reconciles on watch events, when its files change, when a certificate is due, when the clock is set, and every few
//! minutes.

mod address;
mod approve;
pub(crate) mod readiness;
pub mod renew;
mod serving;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use daemon::clock::SteadyClock;
use daemon::health::Health;
use daemon::watch_file::Watch;
use host_setup::certs::{self, RenewalPolicy};
use host_setup::rest::{Api, SECRETS, SIGNING_REQUESTS};
use host_setup::system::{self, RUNTIME};
use host_setup::{built_ins, files, manifests};
use jiff::Timestamp;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use serde_json::json;

use crate::cluster_state::{self, ClusterState};
use crate::config::{self, Host};
use crate::daemons::{self, CERTS_PORT, CERTS_UNIT};
use crate::{addons, backup, ca_rotation, deferred, paths, sa_rotation, shared_keys};

const RESYNC_PERIOD: Duration = Duration::from_secs(300);
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(2);
const WATCH_QUERY: &str = "?watch=true&timeoutSeconds=1800";

#[derive(Default)]
struct CertsDaemon {
    host: Host,
    expirations: Family<[(&'static str, String); 1], Gauge>,
    last_backup: Family<[(&'static str, String); 1], Gauge>,
    backup_failed: Family<[(&'static str, String); 1], Gauge>,
    /// The message of the last `CertificateExpiring` event.
    expiry_warning: String,
    serving: serving::ServingAddresses,
    /// The readiness of this host's kube-dns, or `None` before the first result.
    dns: Arc<addons::ProbeResult>,
    /// The UID of the last Secret in which a node that is being reset offered its backups.
    handover: serde_json::Value,
}

/// Runs until the process is killed, which is safe because files are replaced atomically.
pub fn run(host: Host) -> anyhow::Result<()> {
    daemon::core_dump::omit_memory();
    let certs_daemon = CertsDaemon { host, ..Default::default() };
    let health = Health::new();
    let help = "Expiration time of each certificate on this host, in seconds since the Unix epoch";
    health.metrics().register(|all| {
        all.register("coxswain_certificate_expiration_timestamp_seconds", help, certs_daemon.expirations.clone())
    });
    let help = "Time of the last successful scheduled backup, or of enabling them, in seconds since the Unix epoch";
    health.metrics().register(|all| {
        all.register("coxswain_backup_last_success_timestamp_seconds", help, certs_daemon.last_backup.clone())
    });
    let help = "1 if the last scheduled backup failed for the cluster or a volume, and otherwise 0";
    health.metrics().register(|all| all.register("coxswain_backup_failed", help, certs_daemon.backup_failed.clone()));
    // Renews expired certificates before the units that depend on this one start.
    if certs_daemon.host.is_control_plane {
        renew::ensure(
            &certs_daemon.host,
            &ClusterState::cached_or_empty().servers,
            RenewalPolicy::Due,
            None,
            &mut Vec::new(),
        )
        .unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "failed to renew certificates at startup, will retry")
        });
    }
    crate::fence::watch(&certs_daemon.host);
    let listener = RUNTIME.block_on(daemon::health::bind(([127, 0, 0, 1], CERTS_PORT).into()))?;
    RUNTIME.spawn(daemon::health::serve(listener, None, health, daemon::CancellationToken::new()));
    RUNTIME.block_on(async { daemon::notify::ready() });
    let (wake, woken) = mpsc::sync_channel(1);
    certs_daemon.watch(&wake);
    address::watch(certs_daemon.host.clone(), |host, message| {
        CertsDaemon::record_event(host, "Warning", "NodeAddressLost", message)
    });
    crate::registries::cluster::watch_secret(certs_daemon.host.clone());
    if certs_daemon.host.is_control_plane {
        keep_manifests_applied(certs_daemon.host.clone());
    }
    watch_clock(wake.clone());
    watch_files(wake)?;
    reconcile_forever(certs_daemon, &woken)
}

fn reconcile_forever(mut certs_daemon: CertsDaemon, woken: &mpsc::Receiver<()>) -> ! {
    let max_delay = RETRY_MAX.min(certs_daemon.host.certificate_validity().unsigned_abs() / 20);
    let (mut retry, mut pause) = (RETRY_FIRST, Duration::ZERO);
    let deferred = deferred::spawn_retry_thread(certs_daemon.host.clone());
    loop {
        // A command that defers a write creates a file, which ends the wait below.
        deferred.try_send(()).unwrap_or_default();
        let mut written = Vec::new();
        let reconciled = certs_daemon.reconcile(&mut written);
        let due = certs_daemon.report_outcome(&written, reconciled.as_ref().err());
        retry = if reconciled.is_ok() { RETRY_FIRST } else { max_delay.min(retry * 2) };
        pause = next_pause(pause, &written, due).min(max_delay);
        // Always pause after a failure: its own file or API writes may wake this loop at once.
        std::thread::sleep(if reconciled.is_ok() { pause } else { pause.max(RETRY_FIRST) });
        let _ = woken.recv_timeout(if reconciled.is_ok() { due.clamp(RETRY_FIRST, RESYNC_PERIOD) } else { retry });
    }
}

/// Backs off while new certificates are immediately due, because writing one wakes the loop again. That happens if this
/// clock is far ahead of the signer's, or if the CA is about to expire.
fn next_pause(last: Duration, written: &[PathBuf], due: Duration) -> Duration {
    if due.is_zero() && !written.is_empty() { RETRY_FIRST.max(last * 2) } else { Duration::ZERO }
}

/// Wakes the loop when files change, because renewing or deleting a certificate by hand changes when it is due.
fn watch_files(wake: SyncSender<()>) -> anyhow::Result<()> {
    let _within = RUNTIME.enter();
    let mut watch = Watch::new([paths::ETC, paths::PKI].map(Path::new))?;
    RUNTIME.spawn(async move {
        while watch.changed().await.is_ok() {
            wake.try_send(()).unwrap_or_default();
        }
    });
    Ok(())
}

fn keep_manifests_applied(host: Host) {
    std::thread::spawn(move || {
        let connect = || {
            let api = host.api()?;
            let hosts = ClusterState::fetch(&api)?.servers.into_keys().collect();
            Ok((api, hosts))
        };
        manifests::keep_applied(paths::APPLY.as_ref(), host.name(), connect, |message| tracing::warn!("{message}"))
    });
}

fn watch_clock(wake: SyncSender<()>) {
    RUNTIME.spawn(async move {
        loop {
            SteadyClock::starting_at(Timestamp::now()).stepped(Timestamp::now).await;
            wake.try_send(()).unwrap_or_default();
        }
    });
}

impl CertsDaemon {
    fn watch(&self, wake: &SyncSender<()>) {
        let named = |list: &str, name: &str| format!("{list}{WATCH_QUERY}&fieldSelector=metadata.name%3D{name}");
        let mut paths = vec![
            named("/api/v1/namespaces/kube-system/configmaps", "kubeadm-config"),
            named("/api/v1/nodes", self.host.name()),
        ];
        if self.host.is_control_plane {
            paths.push(format!("{SIGNING_REQUESTS}{WATCH_QUERY}"));
            paths.push(named("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", "kubernetes"));
            paths.push(named(SECRETS, sa_rotation::SECRET));
            paths.push(named(SECRETS, backup::handover::SECRET));
            paths.extend(built_ins::watch_urls());
        }
        if self.host.is_control_plane && !self.host.cluster.dns.is_off() {
            let wake = wake.clone();
            readiness::probe(&self.host, self.dns.clone(), move || wake.try_send(()).unwrap_or_default());
        }
        for path in paths {
            let (host, wake) = (self.host.clone(), wake.clone());
            std::thread::spawn(move || {
                loop {
                    if let Err(error) =
                        host.api().and_then(|api| api.watch(&path, || wake.try_send(()).unwrap_or_default()))
                    {
                        tracing::debug!(path, %error, "API server watch failed, will retry");
                        // The cluster may have been restored elsewhere, and no event would tell a worker.
                        if !host.is_control_plane {
                            wake.try_send(()).unwrap_or_default();
                        }
                    }
                    std::thread::sleep(WATCH_RETRY_DELAY);
                }
            });
        }
    }

    /// Runs each part even if another fails. An expired certificate prevents reading the cluster's state, and outdated
    /// cluster state prevents renewal.
    fn reconcile(&mut self, written: &mut Vec<PathBuf>) -> anyhow::Result<()> {
        let (host, known) = (&self.host, ClusterState::cached_or_empty());
        let refreshed = self.refresh_cluster_state(&known);
        let state = refreshed.as_ref().unwrap_or(&known);
        // Do this first, so that a renewal keeps the Node's address as a SAN. A refusal does not stop the renewal.
        let serving = if refreshed.is_ok() { self.serving.sync(host, &state.servers, written) } else { Ok(()) };
        let renewed = renew::ensure(host, &state.servers, RenewalPolicy::Due, None, written);
        self.restart_stale_daemons(&known, state)?;
        state.save_cache()?;
        let api = host.api()?;
        let received =
            if host.is_control_plane { backup::handover::receive_if_offered(&api, &mut self.handover) } else { Ok(()) };
        let serve = || addons::sync_endpoints(&api, host, &self.dns).and(approve::run(&api, host, &state.servers));
        let served = if host.is_control_plane && refreshed.is_ok() { serve() } else { Ok(()) };
        let rotated =
            if host.is_control_plane && refreshed.is_ok() { sa_rotation::apply_stage(&api, host) } else { Ok(()) };
        let state = renewed.and(refreshed)?;
        self.publish_applied_cas(&api, &state)
            .and(renew::replace_revoked(&api, host, &state.servers, written))
            .and(served)
            .and(rotated)
            .and(serving)
            .and(received)
    }

    fn refresh_cluster_state(&self, known: &ClusterState) -> anyhow::Result<ClusterState> {
        let api = self.host.api()?;
        let state = ClusterState::fetch(&api)
            .or_else(|error| self.find_restored_cluster(known).ok_or(error))?
            .with_former_servers(known);
        // A control-plane node follows the epoch of its own store, even if another one has been restored.
        if self.host.is_control_plane && !known.epoch.is_empty() && state.epoch != known.epoch {
            let own = ClusterState::fetch(&self.host.api_at(self.host.address())?)?;
            anyhow::ensure!(
                own.epoch == state.epoch,
                "a control-plane node belongs to a different cluster, possibly after a restore: run `kubeadm doctor`"
            );
        }
        if !self.host.is_control_plane {
            files::write_if_changed(paths::CA.as_ref(), &state.bundle, files::PUBLIC_MODE)?;
        } else {
            if let Some(authority) = ca_rotation::published_ca_files(&api)? {
                shared_keys::write(&self.host, &authority)?;
            }
            ca_rotation::publish_redated_cas(&api, &self.host, &state.bundle)?;
        }
        Ok(ClusterState { bundle: files::text(paths::CA)?, ..state })
    }

    /// Looks for a restored cluster at the virtual IP, and at servers that left the list when they were reset.
    fn find_restored_cluster(&self, known: &ClusterState) -> Option<ClusterState> {
        let uses_server_list = !self.host.is_control_plane && self.host.cluster.control_plane_endpoint.is_empty();
        let ask = |at: &std::net::SocketAddr| ClusterState::fetch(&self.host.api_at(*at).ok()?).ok();
        let virtual_ip =
            self.host.virtual_ip().zip(known.servers.values().next()).map(|(ip, at)| (ip, at.port()).into());
        virtual_ip
            .iter()
            .chain(&known.former)
            .filter(|_| uses_server_list)
            .filter_map(ask)
            .find(|state| state.is_restored_since(known))
    }

    /// Restarts the daemons that do not notice a restore or a CA change by themselves.
    fn restart_stale_daemons(&self, before: &ClusterState, now: &ClusterState) -> anyhow::Result<()> {
        let units: Vec<&str> = match self.host.is_control_plane {
            _ if before.epoch.is_empty() => return Ok(()),
            // Their caches hold state that the restore has rolled back.
            false if before.epoch != now.epoch => {
                daemons::of(&self.host).map(|daemon| daemon.name).filter(|name| *name != CERTS_UNIT).collect()
            }
            true if before.bundle != now.bundle => vec!["kube-controller-manager"],
            _ => return Ok(()),
        };
        tracing::info!(?units, "restarting units after a cluster restore or CA change");
        system::reset_start_limit(&units);
        system::systemctl("try-restart", &units).map(drop)
    }

    fn publish_applied_cas(&self, api: &Api, state: &ClusterState) -> anyhow::Result<()> {
        let (path, pins) =
            (format!("/api/v1/nodes/{}", self.host.name()), cluster_state::pins(&state.bundle).join(","));
        if api.get(&path)?["metadata"]["annotations"][ca_rotation::APPLIED_CAS_ANNOTATION] != *pins {
            api.merge(&path, &json!({"metadata": {"annotations": {ca_rotation::APPLIED_CAS_ANNOTATION: pins}}}))?;
        }
        Ok(())
    }

    /// Reports the result as logs, metrics and events. Returns the time until the next certificate is due.
    fn report_outcome(&mut self, written: &[PathBuf], failure: Option<&anyhow::Error>) -> Duration {
        let all = Vec::from_iter(certs::each_expiration(&config::dirs()).into_iter().flatten());
        let now = Timestamp::now();
        for one in &all {
            self.expirations.get_or_create(&[("name", one.name.clone())]).set(one.facts.not_after.as_second());
        }
        if let Some((time, has_failed)) = backup::schedule::last_outcome(&self.host) {
            let labels = [("node", self.host.name().to_owned())];
            self.last_backup.get_or_create(&labels).set(time.as_second());
            self.backup_failed.get_or_create(&labels).set(has_failed.into());
        } else {
            self.last_backup.clear();
            self.backup_failed.clear();
        }
        if !written.is_empty() {
            let names: Vec<String> = written.iter().map(|path| path.display().to_string()).collect();
            Self::record_event(
                &self.host,
                "Normal",
                "CertificatesUpdated",
                &format!("Updated certificate files: {}", names.join(", ")),
            );
        }
        if let Some(error) = failure {
            tracing::warn!(error = format!("{error:#}"), "failed to sync certificates and cluster state, will retry");
        }
        let late = all.iter().filter(|one| one.facts.renewal_due(now) && (failure.is_some() || one.is_ca()));
        let expiry_warning =
            Vec::from_iter(late.map(|one| format!("certificate {} expires at {}", one.name, one.facts.not_after)))
                .join(", ");
        if expiry_warning != self.expiry_warning
            && (expiry_warning.is_empty()
                || Self::record_event(&self.host, "Warning", "CertificateExpiring", &expiry_warning))
        {
            self.expiry_warning = expiry_warning;
        }
        let next = all.iter().map(|one| one.facts.renewal_time()).filter(|at| *at > now).min();
        let is_missed = all.iter().any(|one| !one.is_ca() && one.facts.renewal_due(now) && self.manages(&one.name));
        if is_missed { Duration::ZERO } else { next.map_or(RESYNC_PERIOD, |at| at.duration_since(now).unsigned_abs()) }
    }

    /// Whether kubeadm manages this certificate. Other tools may keep theirs in the same directory.
    fn manages(&self, name: &str) -> bool {
        let wanted = self.host.wanted(&config::Servers::new());
        wanted.kubeconfigs.iter().any(|one| one.file == name) || wanted.certificates.iter().any(|one| one.path == name)
    }

    /// Logs a message and records it as an Event of the Node. Returns whether that succeeded.
    fn record_event(host: &Host, kind: &str, reason: &str, message: &str) -> bool {
        tracing::info!(reason, message);
        let (name, now) = (host.name(), format!("{:.0}", Timestamp::now()));
        let event = json!({
            "metadata": {"generateName": format!("{name}-")},
            "involvedObject": {"kind": "Node", "name": name, "uid": name},
            "type": kind, "reason": reason, "message": message, "source": {"component": CERTS_UNIT, "host": name},
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        host.api().and_then(|api| api.post("/api/v1/namespaces/default/events", &event)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_that_are_immediately_due_again_back_off() {
        let (written, none) = ([PathBuf::from("kubelet.crt")], Duration::ZERO);
        assert_eq!([none, RETRY_FIRST].map(|last| next_pause(last, &written, none)), [RETRY_FIRST, RETRY_FIRST * 2]);
        assert_eq!([next_pause(RETRY_MAX, &written, RESYNC_PERIOD), next_pause(RETRY_MAX, &[], none)], [none; 2]);
    }
}
