//! Follows the device health that a DRA driver streams (KEP-4680).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

use super::Plugins;
use super::wire::dra_health::{DeviceHealth, HealthStatus, NodeWatchResourcesRequest, NodeWatchResourcesResponse};
use super::wire::registration::PluginInfo;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_TIMEOUT: Duration = Duration::from_secs(10 * 365 * 86_400);
const RECONNECT: Duration = Duration::from_secs(5);
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_DEVICES: usize = 1 << 16;

/// A health status and message, as the pod status shows them.
pub type Health = (&'static str, Option<String>);

pub const UNKNOWN: Health = ("Unknown", None);

/// The reports of one driver and their expiry, by pool and device name.
#[derive(Default)]
pub struct HealthReports(BTreeMap<(String, String), (Health, Instant)>);

impl HealthReports {
    pub fn get(&self, pool: &str, device: &str) -> Health {
        self.0.get(&(pool.to_owned(), device.to_owned())).map_or(UNKNOWN, |(health, _)| health.clone())
    }

    /// Drops expired reports and adds new ones. Returns whether any device's health changed.
    fn update(&mut self, devices: Vec<DeviceHealth>, now: Instant) -> bool {
        let mut changed = self.0.extract_if(.., |_, (_, expiry)| *expiry <= now).count() > 0;
        for report in devices {
            let status = match report.health() {
                HealthStatus::Healthy => "Healthy",
                HealthStatus::Unhealthy => "Unhealthy",
                HealthStatus::Unknown => "Unknown",
            };
            let health = (status, Some(truncate(report.message)).filter(|message| !message.is_empty()));
            let seconds = u64::try_from(report.health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let expiry = now + seconds.map_or(DEFAULT_TIMEOUT, Duration::from_secs).min(MAX_TIMEOUT);
            let Some(key) = report.device.map(|id| (id.pool_name, id.device_name)) else { continue };
            if self.0.len() < MAX_DEVICES || self.0.contains_key(&key) {
                changed |= self.0.insert(key, (health.clone(), expiry)).is_none_or(|(old, _)| old != health);
            }
        }
        changed
    }
}

fn truncate(message: String) -> String {
    if message.len() <= MAX_MESSAGE_BYTES {
        return message;
    }
    format!("{}...", &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES - 3)])
}

/// Returns the method of the newest health service that a driver has. Both versions have the same messages.
fn health_method_path(info: &PluginInfo) -> &'static str {
    if info.supported_versions.iter().any(|service| service == "v1.DRAResourceHealth") {
        "/v1.DRAResourceHealth/NodeWatchResources"
    } else {
        "/v1alpha1.DRAResourceHealth/NodeWatchResources"
    }
}

/// Keeps the reports of the driver that registered through `socket` current. Returns if it has no health service.
pub async fn track_health(plugins: &Plugins, info: &PluginInfo, socket: &Path, endpoint: &Path) {
    let name = info.name.as_str();
    let reports = Arc::new(Mutex::new(HealthReports::default()));
    plugins.dra_health.add(name, socket, reports.clone());
    let mut client = Grpc::new(cri::lazy_channel(endpoint));
    loop {
        let error = Box::pin(watch(plugins, &mut client, health_method_path(info), &reports)).await.err();
        tracing::debug!(?error, driver = name, "DRA health stream ended");
        if !std::mem::take(&mut reports.lock().0).is_empty() {
            plugins.health_changes.notify_one();
        }
        if error.is_some_and(|status| status.code() == tonic::Code::Unimplemented) {
            return;
        }
        tokio::time::sleep(RECONNECT).await;
    }
}

async fn watch(
    plugins: &Plugins,
    client: &mut Grpc<Channel>,
    method: &'static str,
    reports: &Mutex<HealthReports>,
) -> tonic::Result<()> {
    client.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let (request, path) = (tonic::Request::new(NodeWatchResourcesRequest {}), PathAndQuery::from_static(method));
    let codec = tonic_prost::ProstCodec::<_, NodeWatchResourcesResponse>::default();
    let mut stream = client.server_streaming(request, path, codec).await?.into_inner();
    loop {
        let expiry = reports.lock().0.values().map(|(_, expiry)| *expiry).min();
        let next = tokio::time::timeout_at(expiry.unwrap_or_else(|| Instant::now() + MAX_TIMEOUT), stream.message());
        // An empty update only expires reports.
        let Some(update) = next.await.unwrap_or_else(|_| Ok(Some(Default::default())))? else { return Ok(()) };
        if reports.lock().update(update.devices, Instant::now()) {
            plugins.health_changes.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_lasts_until_its_timeout() {
        for (seconds, lifetime) in [(0, 30), (-1, 30), (2, 2), (i64::MAX, MAX_TIMEOUT.as_secs())] {
            let report = DeviceHealth {
                device: Some(Default::default()),
                health: HealthStatus::Unhealthy.into(),
                health_check_timeout_seconds: seconds,
                message: "é".repeat(600),
            };
            let (mut reports, now) = (HealthReports::default(), Instant::now());
            assert!(reports.update(vec![report.clone()], now));
            assert!(!reports.update(vec![report], now));
            assert!(!reports.update(Vec::new(), now + Duration::from_secs(lifetime - 1)));
            assert_eq!(reports.get("", ""), ("Unhealthy", Some("é".repeat(510) + "...")));
            assert!(reports.update(Vec::new(), now + Duration::from_secs(lifetime)));
            assert_eq!(reports.get("", ""), UNKNOWN);
        }
    }

    #[test]
    fn the_v1_service_is_used_if_the_driver_registers_it() {
        for (service, version) in [("v1.DRAResourceHealth", "/v1."), ("v1.DRAPlugin", "/v1alpha1.")] {
            let supported_versions = vec!["v1alpha1.DRAResourceHealth".to_owned(), service.to_owned()];
            assert!(
                health_method_path(&PluginInfo { supported_versions, ..PluginInfo::default() }).starts_with(version)
            );
        }
    }
}
