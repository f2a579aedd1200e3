//! Metrics about the key sets of JWT issuers. They are collected on demand, so a removed issuer leaves no series.

use std::sync::Weak;
use std::sync::atomic::AtomicU64;

use apiserver_model::config_file::Reloadable;
use apiserver_model::identity;
use apiserver_model::metrics::sha256;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::structured::StructuredConfig;

#[derive(Debug)]
pub struct JwksCollector(pub Weak<Reloadable<StructuredConfig>>);

impl Collector for JwksCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(config) = self.0.upgrade().map(|config| config.get()).filter(|config| !config.issuers.is_empty())
        else {
            return Ok(());
        };
        let times = Family::<[(&str, String); 3], Gauge<f64, AtomicU64>>::default();
        let key_sets = Family::<[(&str, String); 3], Gauge>::default();
        let server = ("apiserver_id_hash", sha256(identity::own_name().as_bytes()));
        for issuer in &config.issuers {
            let labels = |last| [server.clone(), ("jwt_issuer_hash", sha256(issuer.url.as_bytes())), last];
            let fetches = issuer.last_fetches();
            if let Some((time, hash)) = fetches.success {
                times.get_or_create(&labels(("result", "success".to_owned()))).set(time.as_duration().as_secs_f64());
                key_sets.get_or_create(&labels(("hash", hash))).set(1);
            }
            if let Some(time) = fetches.failure {
                times.get_or_create(&labels(("result", "failure".to_owned()))).set(time.as_duration().as_secs_f64());
            }
        }
        let name = |suffix| format!("apiserver_authentication_jwt_authenticator_jwks_fetch_last_{suffix}");
        let help = "Unix time of the last JWKS fetch, by issuer and result.";
        times.encode(encoder.encode_descriptor(&name("timestamp_seconds"), help, None, MetricType::Gauge)?)?;
        let help = "Hash of the last JWKS fetched from each issuer.";
        key_sets.encode(encoder.encode_descriptor(&name("key_set_info"), help, None, MetricType::Gauge)?)
    }
}
