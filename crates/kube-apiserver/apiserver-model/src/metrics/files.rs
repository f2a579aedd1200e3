//! Metrics of the configuration files in effect and the encryption keys in use. Key rotation relies on them.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use sha2::{Digest as _, Sha256};

use super::{Counters, Gauges, MetricFamily, family};
use crate::identity;

/// Returns a digest in the format of metric labels.
pub fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
}

pub struct ReloadMetrics {
    server: String,
    count: Counters<2>,
    last: MetricFamily<2, Gauge<f64, AtomicU64>>,
    active_digest: Gauges<2>,
}

impl ReloadMetrics {
    pub fn register(r: &mut Registry, subject: &str) -> Self {
        let name = |end| format!("apiserver_{subject}_config_controller_{end}");
        let [by_status, by_hash] = ["status", "hash"].map(|other| ["apiserver_id_hash", other]);
        Self {
            server: sha256(identity::own_name().as_bytes()),
            count: family(
                r,
                &name("automatic_reloads"),
                "Number of automatic reloads of the configuration file",
                by_status,
            ),
            last: family(
                r,
                &name("automatic_reload_last_timestamp_seconds"),
                "Unix time of the last automatic reload of the configuration file",
                by_status,
            ),
            active_digest: family(r, &name("last_config_info"), "Hash of the configuration file in use", by_hash),
        }
    }

    pub(crate) fn set_active_digest(&self, digest: &str) {
        self.active_digest.clear();
        self.active_digest.of([self.server.clone().into(), digest.to_owned().into()]).set(1);
    }

    pub fn succeeded(&self, digest: &str) {
        self.set_active_digest(digest);
        self.record("success");
    }

    pub fn failed(&self) {
        self.record("failure");
    }

    fn record(&self, status: &'static str) {
        let values = || [self.server.clone().into(), status.into()];
        self.last.of(values()).set(jiff::Timestamp::now().as_duration().as_secs_f64());
        self.count.of(values()).inc();
    }
}

pub struct EncryptionMetrics(Counters<4>);

impl EncryptionMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let names = ["resource", "status", "transformation_type", "transformer_prefix"];
        Self(family(
            r,
            "apiserver_storage_transformation_operations",
            "Number of encryptions and decryptions of stored values",
            names,
        ))
    }

    /// Counts a transformation. `direction` is `to_storage` or `from_storage`. An empty prefix means no encryption.
    pub fn record(&self, (group, plural): (&str, &str), direction: &'static str, prefix: &str, is_done: bool) {
        let resource = if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") };
        let status = if is_done { "OK" } else { "unknown-non-grpc" };
        let prefix = if prefix.is_empty() { "identity" } else { prefix };
        self.0.of([resource.into(), status.into(), direction.into(), prefix.to_owned().into()]).inc();
    }
}
