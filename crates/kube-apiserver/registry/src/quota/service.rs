//! The quota usage of Services: their count, node ports and load balancers.

use k8s_openapi::api::core::v1::Service;

use crate::amounts::Amounts;
use crate::validation::text;

const NODE_PORTS: &str = "services.nodeports";
const LOAD_BALANCERS: &str = "services.loadbalancers";

pub(crate) fn is_quota_resource(name: &str) -> bool {
    matches!(name, "services" | NODE_PORTS | LOAD_BALANCERS)
}

pub fn usage(service: &Service) -> Amounts {
    let Some(spec) = &service.spec else { return Amounts::default() };
    let ports = spec.ports.iter().flatten();
    let is_load_balancer = text(&spec.type_) == "LoadBalancer";
    let node_ports = match text(&spec.type_) {
        "LoadBalancer" if spec.allocate_load_balancer_node_ports == Some(false) => {
            ports.filter(|port| port.node_port.unwrap_or(0) != 0).count()
        }
        // Count the ports in the spec, because node ports may not have been allocated yet.
        "LoadBalancer" | "NodePort" => ports.count(),
        _ => 0,
    };
    let counts =
        [("count/services", 1), ("services", 1), (NODE_PORTS, node_ports), (LOAD_BALANCERS, is_load_balancer.into())];
    let mut amounts = Amounts::default();
    counts.into_iter().for_each(|(name, count)| amounts.set_count(name, count));
    amounts
}
