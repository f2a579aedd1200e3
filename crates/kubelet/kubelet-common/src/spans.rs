//! OpenTelemetry spans for work on a pod.

use k8s_openapi::api::core::v1::Pod;
use podsync::pod as spec;
use traces::Span;

/// Runs `work` in a new trace whose root span names the pod. CRI calls become child spans.
pub fn in_pod_span<F: Future>(name: &'static str, pod: &Pod, work: F) -> impl Future<Output = F::Output> + use<F> {
    pod_root_span(name, pod).run(work)
}

fn pod_root_span(name: &'static str, pod: &Pod) -> Span {
    Span::root(name)
        .with("k8s.pod.uid", spec::uid(pod))
        .with("k8s.pod.name", spec::name(pod))
        .with("k8s.namespace.name", spec::namespace(pod))
}
