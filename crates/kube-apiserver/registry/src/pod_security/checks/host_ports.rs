//! Forbids host ports.

use std::collections::BTreeSet;

use super::Violation;
use crate::pod_security::subject::{Container, PodUnderCheck, describe_usage};

fn host_ports<'a>(container: &Container<'a>) -> impl Iterator<Item = i32> + use<'a> {
    container.ports.iter().filter_map(|port| port.host_port).filter(|port| *port != 0)
}

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let names = pod.container_names_where(|c| host_ports(c).next().is_some());
    let ports: BTreeSet<String> = pod.containers.iter().flat_map(host_ports).map(|port| port.to_string()).collect();
    let list = ports.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let detail = || describe_usage(&names, "hostPort", "hostPorts", &ports, &list);
    (!names.is_empty()).then(|| Violation { reason: "hostPort", detail: detail() })
}
