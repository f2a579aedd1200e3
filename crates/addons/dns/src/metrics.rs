//! Metrics with CoreDNS's names.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::forward::Forwarder;

/// CoreDNS labels metrics with the server block. There is only one here.
const SERVER_BLOCK: &str = "dns://:53";
const SIZE_BUCKETS: [f64; 14] =
    [0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    server: &'static str,
    zone: &'static str,
    view: &'static str,
    proto: &'static str,
    family: &'static str,
    r#type: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    server: &'static str,
    zone: &'static str,
    view: &'static str,
    rcode: &'static str,
    plugin: &'static str,
}

/// The labels of metrics that have no others.
const SERVER_LABELS: [(&str, &str); 3] = [("server", SERVER_BLOCK), ("zone", "."), ("view", "")];

/// The sizes of the messages of one protocol.
#[derive(Debug, Clone)]
struct SizeHistograms {
    requests: Histogram,
    responses: Histogram,
}

/// The source of a response, named like CoreDNS's plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseSource {
    Kubernetes,
    Forward,
    /// The server rejected the query before any lookup.
    Server,
}

#[derive(Debug, Clone)]
pub struct Metrics {
    requests: Family<RequestLabels, Counter>,
    responses: Family<ResponseLabels, Counter>,
    durations: Family<[(&'static str, &'static str); 3], Histogram>,
    autopath_successes: Family<[(&'static str, &'static str); 1], Counter>,
    dnssec_requests: Counter,
    udp: SizeHistograms,
    tcp: SizeHistograms,
}

impl Metrics {
    pub fn register(registry: &mut Registry, cache_hits: &Counter, cache_misses: &Counter) -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.000_25, 2.0, 16));
        let sized = || Family::<_, Histogram>::new_with_constructor(|| Histogram::new(SIZE_BUCKETS));
        let (request_sizes, response_sizes) = (sized(), sized());
        let [udp, tcp] = ["udp", "tcp"].map(|proto| {
            let labels = [("server", SERVER_BLOCK), ("zone", "."), ("view", ""), ("proto", proto)];
            SizeHistograms {
                requests: request_sizes.get_or_create(&labels).clone(),
                responses: response_sizes.get_or_create(&labels).clone(),
            }
        });
        let dnssec_requests = Family::<_, Counter>::default();
        let metrics = Self {
            requests: Family::default(),
            responses: Family::default(),
            durations: Family::new_with_constructor(histogram),
            autopath_successes: Family::default(),
            dnssec_requests: dnssec_requests.get_or_create_owned(&SERVER_LABELS),
            udp,
            tcp,
        };
        let registry = registry.sub_registry_with_prefix("coredns");
        let dns = registry.sub_registry_with_prefix("dns");
        let help = "Counter of DNS requests made per zone, protocol and family";
        dns.register("requests", help, metrics.requests.clone());
        dns.register("responses", "Counter of response status codes", metrics.responses.clone());
        let help = "Histogram of the time (in seconds) each request took per zone";
        dns.register("request_duration_seconds", help, metrics.durations.clone());
        dns.register("request_size_bytes", "Size of requests in bytes", request_sizes);
        dns.register("response_size_bytes", "Size of responses in bytes", response_sizes);
        dns.register("do_requests", "Number of requests with the DNSSEC OK bit", dnssec_requests);
        let cache = registry.sub_registry_with_prefix("cache");
        cache.register("hits", "The count of cache hits", cache_hits.clone());
        cache.register("misses", "The count of cache misses", cache_misses.clone());
        registry.register(
            "autopath_success",
            "Number of queries resolved by autopath",
            metrics.autopath_successes.clone(),
        );
        metrics
    }

    /// Records the sizes of a request and its response, and the request's DNSSEC OK bit.
    pub(crate) fn record_sizes(&self, tcp: bool, request_bytes: usize, response_bytes: usize, dnssec_ok: bool) {
        let sizes = if tcp { &self.tcp } else { &self.udp };
        sizes.requests.observe(request_bytes as f64);
        sizes.responses.observe(response_bytes as f64);
        if dnssec_ok {
            self.dnssec_requests.inc();
        }
    }

    pub(crate) fn count_autopath(&self) {
        self.autopath_successes.get_or_create(&[("server", SERVER_BLOCK)]).inc();
    }

    pub(crate) fn record_request(&self, record_type: RecordType, tcp: bool, ipv4: bool) {
        let labels = RequestLabels {
            server: SERVER_BLOCK,
            zone: ".",
            view: "",
            proto: if tcp { "tcp" } else { "udp" },
            family: if ipv4 { "1" } else { "2" },
            r#type: type_label(record_type),
        };
        self.requests.get_or_create(&labels).inc();
    }

    pub fn record_response(&self, code: ResponseCode, source: ResponseSource, took: Duration) {
        let plugin = match source {
            ResponseSource::Kubernetes => "kubernetes",
            ResponseSource::Forward => "forward",
            ResponseSource::Server => "",
        };
        let labels = ResponseLabels { server: SERVER_BLOCK, zone: ".", view: "", rcode: code_label(code), plugin };
        self.responses.get_or_create(&labels).inc();
        self.durations.get_or_create(&SERVER_LABELS).observe(took.as_secs_f64());
    }
}

/// Exports `coredns_cache_entries`, counted at each scrape.
pub(crate) struct CacheEntries(pub Arc<Forwarder>);

impl std::fmt::Debug for CacheEntries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheEntries").finish_non_exhaustive()
    }
}

impl Collector for CacheEntries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let help = "Number of unexpired upstream answers in the cache.";
        let mut family = encoder.encode_descriptor("coredns_cache_entries", help, None, MetricType::Gauge)?;
        let (positive, negative) = self.0.cache.count_responses(Instant::now());
        for (kind, count) in [("success", positive), ("denial", negative)] {
            let labels = [("server", SERVER_BLOCK), ("type", kind), ("view", ""), ("zones", ".")];
            ConstGauge::new(count).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// Maps a record type to one of a fixed set of labels, because clients can send any type.
fn type_label(record_type: RecordType) -> &'static str {
    use RecordType::{A, AAAA, ANY, CNAME, HTTPS, MX, NS, PTR, SOA, SRV, SVCB, TXT};
    match record_type {
        A | AAAA | ANY | CNAME | HTTPS | MX | NS | PTR | SOA | SRV | SVCB | TXT => record_type.into(),
        _ => "other",
    }
}

fn code_label(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        _ => "other",
    }
}
