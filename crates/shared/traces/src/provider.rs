//! Sampling, and the export of spans to an OTLP collector.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http::{HeaderMap, Uri};
use hyper_util::rt::TokioIo;
use opentelemetry::trace::{Link, SpanBuilder, SpanKind, TraceContextExt as _, TracerProvider as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::WithTonicConfig as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter};
use tonic::transport::{Channel, Endpoint};

use crate::config::{Config, Error, MILLION, Target};
use crate::propagation;
use crate::span::{ENABLED, GLOBAL_TRACER, Span, truncate_attribute};

const DEFAULT_ENDPOINT: &str = "localhost:4317";
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the sender of a request may decide that it is sampled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerTrust {
    /// The request continues the caller's trace.
    Trusted,
    /// The request starts a new trace with a link to the caller's.
    Untrusted,
}

/// Samples traces and exports them in batches. Spans are dropped when the SDK's bounded queue is full.
#[derive(Clone, Debug)]
pub struct Provider {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Provider {
    /// Starts exporting with the given resource attributes, such as `service.name`. Needs a runtime.
    ///
    /// Fails if the configuration is invalid. The collector does not have to be reachable.
    pub fn start(config: &Config, resource: &[(&'static str, &str)]) -> Result<Self, Error> {
        Self::start_with_connector(config, resource, &Endpoint::connect_lazy)
    }

    /// Like [`Provider::start`], with a function that opens the channel to a TCP endpoint.
    pub fn start_with_connector(
        config: &Config,
        resource: &[(&'static str, &str)],
        connect: &dyn Fn(&Endpoint) -> Channel,
    ) -> Result<Self, Error> {
        config.validate()?;
        let channel = channel(&config.endpoint.clone().unwrap_or_else(default_endpoint), connect)?;
        let otlp = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_channel(channel).build();
        let otlp = otlp.map_err(|error| Error::Exporter(error.to_string()))?;
        let ratio = f64::from(config.sampling_rate_per_million.unwrap_or(0)) / f64::from(MILLION);
        let attributes = resource.iter().map(|&(key, value)| KeyValue::new(key, value.to_owned()));
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::parent_based(Sampler::TraceIdRatioBased(ratio)))
            .with_resource(Resource::builder().with_attributes(attributes).build())
            .with_batch_exporter(Exporter { otlp, is_failing: AtomicBool::new(false) })
            .build();
        ENABLED.store(true, Ordering::Relaxed);
        Ok(Self { tracer: provider.tracer("coxswain"), provider })
    }

    /// Makes this the provider of [`Span::root`]. Only the first call in a process has an effect.
    pub fn install(&self) {
        GLOBAL_TRACER.get_or_init(|| self.tracer.clone());
    }

    /// Starts the span of an incoming request that was received `elapsed` ago.
    pub fn start_server_span(&self, name: &str, headers: &HeaderMap, caller: CallerTrust, elapsed: Duration) -> Span {
        let remote = propagation::extract(headers);
        let builder = SpanBuilder::from_name(truncate_attribute(&name))
            .with_kind(SpanKind::Server)
            .with_start_time(SystemTime::now() - elapsed);
        match caller {
            CallerTrust::Trusted => Span::start(&self.tracer, builder, &remote),
            CallerTrust::Untrusted => {
                let link = Link::with_context(remote.span().span_context().clone());
                Span::start(&self.tracer, builder.with_links(vec![link]), &Context::new())
            }
        }
    }

    /// Exports the queued spans and stops. Waits at most two seconds.
    pub async fn shutdown(&self) {
        let provider = self.provider.clone();
        let flushed = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT)).await;
        if let Ok(Err(error)) = flushed {
            tracing::warn!(%error, "failed to export the remaining spans at shutdown");
        }
    }
}

fn default_endpoint() -> String {
    let read = |name| std::env::var(name).ok().filter(|url| !url.is_empty());
    let url = read("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(|| read("OTEL_EXPORTER_OTLP_ENDPOINT"));
    url.as_deref().unwrap_or(DEFAULT_ENDPOINT).trim_start_matches("http://").trim_end_matches('/').to_owned()
}

fn channel(target: &str, connect: &dyn Fn(&Endpoint) -> Channel) -> Result<Channel, Error> {
    let endpoint = |address: &str| match Endpoint::from_shared(format!("http://{address}")) {
        Ok(endpoint) => Ok(endpoint.connect_timeout(EXPORT_TIMEOUT).timeout(EXPORT_TIMEOUT)),
        Err(_) => Err(Error::Endpoint(target.to_owned())),
    };
    Ok(match Target::parse(target)? {
        Target::Tcp(address) => connect(&endpoint(&address)?),
        Target::Unix(path) => endpoint("localhost")?.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
        })),
    })
}

/// Logs the first failure of each outage. The SDK's own logging is not compiled in.
#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.otlp.export(batch).await;
        if let (false, Err(error)) = (self.is_failing.swap(result.is_err(), Ordering::Relaxed), &result) {
            tracing::warn!(%error, "failed to export spans; dropping them until the collector responds");
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
