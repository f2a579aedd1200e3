//! Counts pod certificates by signer and state when metrics are scraped.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::IssuersByPod;

pub(super) struct CertificateStateCollector(pub Arc<IssuersByPod>);

impl fmt::Debug for CertificateStateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("States").finish_non_exhaustive()
    }
}

impl Collector for CertificateStateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut counts = BTreeMap::<_, i64>::new();
        for handle in self.0.lock().values().flat_map(BTreeMap::values) {
            let labels = (daemon::metrics::escaped(&handle.signer_name), handle.state.borrow().metric_label());
            *counts.entry(labels).or_default() += 1;
        }
        if counts.is_empty() {
            return Ok(());
        }
        let help = "Number of podCertificate volume sources, by signer and state";
        let mut family = encoder.encode_descriptor("kubelet_podcertificate_states", help, None, MetricType::Gauge)?;
        for ((signer, state), count) in counts {
            ConstGauge::new(count).encode(family.encode_family(&[("signer_name", &*signer), ("state", state)])?)?;
        }
        Ok(())
    }
}
