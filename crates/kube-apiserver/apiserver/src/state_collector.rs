//! Metrics of the current state. They are collected at each scrape, so deleted objects leave no series behind.

use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};
use prometheus_client::metrics::MetricType;

use crate::state::Api;

#[derive(Debug)]
pub struct StateCollector(pub Weak<Api>);

impl Collector for StateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(api) = self.0.upgrade() else { return Ok(()) };
        let counts: Vec<_> = api.caches.all().map(|cache| (cache.kind.row.clone(), cache.len())).collect();
        let apart = counts.iter().map(|(row, count)| ([("group", &*row.group), ("resource", &*row.plural)], *count));
        gauges(&mut encoder, "apiserver_resource_objects", "Number of stored objects, by group and resource.", apart)?;
        let joined = counts.iter().map(|(row, count)| ([("resource", row.group_resource().to_string())], *count));
        gauges(&mut encoder, "apiserver_storage_objects", "Number of stored objects, by resource.", joined)?;
        if !api.separate_stores.all().is_empty() {
            let stores = api.separate_stores.all().iter().zip(1..);
            let up = stores
                .map(|((_, store), id)| ([("storage_cluster_id", format!("etcd-{id}"))], store.is_healthy().into()));
            gauges(&mut encoder, "apiserver_storage_override_up", "1 if the etcd override responds, else 0.", up)?;
        }
        let versions = api.aggregated.routing_table();
        let others = versions.remotes().map(|other| ([("name", &*other.name)], (!other.state().available).into()));
        gauges(&mut encoder, "aggregator_unavailable_apiservice", "1 if the APIService is unavailable, else 0.", others)
    }
}

fn gauges(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    mut series: impl Iterator<Item = (impl EncodeLabelSet, usize)>,
) -> std::fmt::Result {
    let mut gauges = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    series.try_for_each(|(labels, value)| {
        gauges.encode_family(&labels)?.encode_gauge(&i64::try_from(value).unwrap_or(i64::MAX))
    })
}
