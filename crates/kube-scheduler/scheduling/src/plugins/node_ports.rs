//! NodePorts: two pods cannot listen on the same port of a node.

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::ports::HostPort;
use crate::rejection::Rejection;

pub struct NodePorts;

struct RequestedPorts<'a>(&'a [HostPort]);

fn has_conflict(wanted: &[HostPort], taken: &[HostPort]) -> bool {
    taken.iter().any(|t| wanted.iter().any(|w| w.conflicts_with(t)))
}

impl Plugin for NodePorts {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        if cycle.pod.host_ports.is_empty() {
            return PreFilter::Skip;
        }
        PreFilter::Check(Box::new(RequestedPorts(&cycle.pod.host_ports)))
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        let freed = event.deleted_pod().is_some_and(|gone| has_conflict(&pod.host_ports, &gone.host_ports));
        freed || matches!(event, Event::NodeAdded(_))
    }
}

impl Filter for RequestedPorts<'_> {
    fn is_node_local(&self) -> bool {
        true
    }

    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if node.pods.iter().any(|p| has_conflict(self.0, &p.host_ports)) {
            return Err(Rejection::unschedulable("node(s) didn't have free ports for the requested pod ports"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{node, pod};
    use serde_json::{Value, json};

    fn listening(name: &str, port: Value) -> crate::pod::PodInfo {
        pod(name, json!({"spec": {"containers": [{"ports": [port]}]}}))
    }

    #[test]
    fn filter() {
        let check = |taken: Value, wanted: Value, fits: bool| {
            let snapshot = cluster([node("a", json!({}))], [("a", listening("taken", taken.clone()))]);
            let got = verdicts("NodePorts", json!(null), &snapshot, &listening("p", wanted.clone()));
            let reason = (!fits).then(|| "node(s) didn't have free ports for the requested pod ports".to_owned());
            assert_eq!(got, [reason], "{wanted} beside {taken}");
        };
        let port = |port: i32| json!({"containerPort": 80, "hostPort": port});
        let on = |port: i32, address: &str| json!({"containerPort": 80, "hostPort": port, "hostIP": address});
        check(port(80), port(80), false);
        check(port(80), port(81), true);
        check(port(80), json!({"containerPort": 80}), true);
        check(port(80), json!({"containerPort": 80, "hostPort": 80, "protocol": "UDP"}), true);
        check(on(80, "10.0.0.1"), on(80, "10.0.0.2"), true);
        check(on(80, "10.0.0.1"), on(80, "10.0.0.1"), false);
        check(on(80, "10.0.0.1"), port(80), false);
    }
}
