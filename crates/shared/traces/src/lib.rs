//! OpenTelemetry tracing for the API server and the kubelet.
//!
//! A [`Provider`] samples traces and exports them over OTLP/gRPC. [`Span::run`] makes a span the current one while a
//! future is polled, so that lower layers can add children without being passed a handle. Until a provider is started,
//! each call costs one atomic load.

mod config;
mod propagation;
mod provider;
mod span;

pub use self::config::{Config, Error};
pub use self::propagation::{inject, inject_grpc};
pub use self::provider::{CallerTrust, Provider};
pub use self::span::Span;
