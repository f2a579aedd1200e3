//! Spans, and the current span of a task.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::Either;
use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{SpanBuilder, SpanKind, SpanRef, Status, TraceContextExt as _, Tracer as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SdkTracer;

/// Longer attribute values are truncated. Clients choose some of them, and spans are queued for export.
const MAX_VALUE_BYTES: usize = 2048;

/// Whether this process has started a provider.
pub(crate) static ENABLED: AtomicBool = AtomicBool::new(false);
/// The tracer of [`Span::root`].
pub(crate) static GLOBAL_TRACER: OnceLock<SdkTracer> = OnceLock::new();

pub(crate) fn current() -> Option<Context> {
    ENABLED.load(Ordering::Relaxed).then(Context::current).filter(|context| context.has_active_span())
}

/// A timed operation, which ends when its last clone is dropped. The default value records nothing.
#[derive(Clone, Debug, Default)]
pub struct Span(Option<Box<Context>>);

impl Span {
    pub(crate) fn start(tracer: &SdkTracer, builder: SpanBuilder, parent: &Context) -> Self {
        let span = tracer.build_with_context(builder, parent);
        Self(Some(Box::new(parent.with_value(tracer.clone()).with_span(span))))
    }

    /// Starts a new trace, if a provider is [installed](crate::Provider::install).
    pub fn root(name: &'static str) -> Self {
        let start = |tracer| Self::start(tracer, SpanBuilder::from_name(name), &Context::new());
        GLOBAL_TRACER.get().map(start).unwrap_or_default()
    }

    /// Starts a child of the current span, if that span is sampled.
    pub fn child(name: impl Display) -> Self {
        Self::child_of_current(&name, SpanKind::Internal).unwrap_or_default()
    }

    /// Like [`Span::child`], for a request to another process.
    pub fn client(name: impl Display) -> Self {
        Self::child_of_current(&name, SpanKind::Client).unwrap_or_default()
    }

    fn child_of_current(name: &dyn Display, kind: SpanKind) -> Option<Self> {
        let parent = current().filter(|parent| parent.span().span_context().is_sampled())?;
        Some(Self::start(parent.get()?, SpanBuilder::from_name(truncate_attribute(name)).with_kind(kind), &parent))
    }

    fn sampled(&self) -> Option<SpanRef<'_>> {
        Some(self.0.as_ref()?.span()).filter(|span| span.span_context().is_sampled())
    }

    /// Returns whether this span will be exported.
    pub fn is_sampled(&self) -> bool {
        self.sampled().is_some()
    }

    /// Adds a string attribute. The value is formatted only if the span is sampled.
    #[must_use]
    pub fn with(self, key: &'static str, value: impl Display) -> Self {
        if let Some(span) = self.sampled() {
            span.set_attribute(KeyValue::new(key, truncate_attribute(&value)));
        }
        self
    }

    /// Adds an integer attribute.
    pub fn set_number(&self, key: &'static str, value: i64) {
        if let Some(span) = self.sampled() {
            span.set_attribute(KeyValue::new(key, value));
        }
    }

    /// Sets the span's status to an error.
    pub fn fail(&self, error: &dyn Display) {
        if let Some(span) = self.sampled() {
            span.set_status(Status::error(truncate_attribute(error)));
        }
    }

    /// Makes this span the current one whenever `future` is polled. The returned future keeps the span open.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        match &self.0 {
            Some(context) => Either::Left(future.with_context(Context::clone(context))),
            None => Either::Right(future),
        }
    }
}

pub(crate) fn truncate_attribute(value: &dyn Display) -> Cow<'static, str> {
    let text = value.to_string();
    text[..text.floor_char_boundary(MAX_VALUE_BYTES)].to_owned().into()
}
