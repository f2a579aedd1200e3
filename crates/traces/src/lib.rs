//! OpenTelemetry tracing for the API server and the kubelet.
