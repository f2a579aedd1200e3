//! Forbids `host` in probes and hooks, with which a pod could make the kubelet connect to any address.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{HTTPGetAction, TCPSocketAction};

use super::Violation;
use crate::pod_security::subject::{Container, PodUnderCheck, describe_usage, quoted};

const VIOLATION_REASON: &str = "probe or lifecycle host";

fn hosts(container: &Container<'_>) -> BTreeSet<String> {
    let host = |http: Option<&HTTPGetAction>, tcp: Option<&TCPSocketAction>| {
        [http.and_then(|h| h.host.clone()), tcp.and_then(|t| t.host.clone())]
    };
    let probes = container.probes.into_iter().flatten();
    let probed = probes.flat_map(|probe| host(probe.http_get.as_ref(), probe.tcp_socket.as_ref()));
    let hooks = container.lifecycle.into_iter().flat_map(|l| [l.post_start.as_ref(), l.pre_stop.as_ref()]);
    let hooked = hooks.flatten().flat_map(|hook| host(hook.http_get.as_ref(), hook.tcp_socket.as_ref()));
    probed.chain(hooked).flatten().filter(|host| !host.is_empty()).collect()
}

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let mut names = pod.container_names_where(|c| !hosts(c).is_empty());
    names.sort_unstable();
    let all: BTreeSet<String> = pod.containers.iter().flat_map(hosts).collect();
    let detail = || describe_usage(&names, VIOLATION_REASON, "probe or lifecycle hosts", &all, &quoted(&all));
    (!names.is_empty()).then(|| Violation { reason: VIOLATION_REASON, detail: detail() })
}
