//! The iptables rules of one service port.
//!
//! KUBE-SERVICES finds a packet's service port by its destination. Traffic to the cluster IP goes to the chain of the
//! internal policy (KUBE-SVC for all endpoints, KUBE-SVL for local ones). External traffic goes through KUBE-EXT, which
//! decides on masquerading, to the chain of the external policy. Either picks a KUBE-SEP chain, which does the DNAT.
//!
//! The kernel checks every rule of a table whenever one is added. So a large cluster has the *compact* layout, with a third of
//! the rules: cluster IPs are in [`buckets`], without comments, and an endpoint that needs nothing but the DNAT has no chain.

use std::fmt::Write;
use std::net::IpAddr;

use crate::base::{EXTERNAL_SERVICES, MARK_MASQ, NODE_PORTS, PROXY_FIREWALL, SERVICES};
use crate::buckets;
use crate::config::Config;
use crate::endpoint::Endpoint;
use crate::names::{ServiceChains, endpoint_chain};
use crate::rules::Table;
use crate::service::ServicePort;
use crate::topology::ResolvedPort;

/// The rules of one Service: its lines in the chains that all Services share, and its own chains.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct ServiceRules {
    pub nat_services: String,
    /// In the compact layout, the number of the cluster IP's bucket chain, and this Service's rules in it.
    pub bucket: Option<(u8, String)>,
    pub nat_node_ports: String,
    pub filter_services: String,
    /// Like `bucket`, in the filter table, for ports without endpoints.
    pub filter_bucket: Option<(u8, String)>,
    pub filter_external: String,
    pub filter_node_ports: String,
    pub filter_firewall: String,
    /// The name and body of each chain that belongs to this Service. All are in the nat table.
    pub chains: Vec<(String, String)>,
}

impl ServiceRules {
    /// The Service's bucket in each table, with its lines.
    pub fn buckets(&self) -> impl Iterator<Item = ((Table, u8), &str)> {
        let tables = [(Table::Nat, &self.bucket), (Table::Filter, &self.filter_bucket)].into_iter();
        tables.filter_map(|(table, part)| part.as_ref().map(|(bucket, lines)| ((table, *bucket), lines.as_str())))
    }
}

/// Appends the rules of a service port to `out`.
pub(crate) fn render(resolved: &ResolvedPort<'_>, config: &Config, compact: bool, out: &mut ServiceRules) {
    let ResolvedPort { service, used, health_check_node_port } = resolved;
    let port = PortRenderer::new(resolved, config, compact);
    port.health_check(*health_check_node_port, out);
    port.cluster_ip(out);
    port.external_ips(out);
    port.load_balancer_ips(out);
    port.node_port(out);
    port.external_chain(out);
    port.policy_chain(&port.chains.cluster, service.uses_cluster_endpoints(), &used.cluster, out);
    port.policy_chain(&port.chains.local, service.uses_local_endpoints(), &used.local, out);
    used.reachable.iter().filter(|endpoint| port.has_chain(endpoint)).for_each(|endpoint| port.endpoint(endpoint, out));
}

/// A service port with everything the rules derive from it.
struct PortRenderer<'a> {
    service: &'a ServicePort,
    config: &'a Config,
    compact: bool,
    name: String,
    chains: ServiceChains,
    has_any: bool,
    has_internal: bool,
    has_external: bool,
    source_ranges_apply: bool,
}

impl<'a> PortRenderer<'a> {
    fn new(ResolvedPort { service, used, .. }: &ResolvedPort<'a>, config: &'a Config, compact: bool) -> Self {
        let name = service.name.to_string();
        let by_policy = |local: bool| !used.of_policy(local).is_empty();
        Self {
            chains: ServiceChains::new(&name, service.protocol),
            name,
            has_any: used.any,
            has_internal: by_policy(service.internal_local),
            has_external: by_policy(service.external_local),
            source_ranges_apply: used.any && !service.load_balancer_ips.is_empty() && !service.source_ranges.is_empty(),
            service,
            config,
            compact,
        }
    }

    /// Returns the match for this port on `ip`, such as `-m tcp -p tcp -d 10.96.0.1 --dport 443`.
    fn destination(&self, ip: IpAddr) -> String {
        let protocol = self.service.protocol.as_lower();
        format!("-m {protocol} -p {protocol} -d {ip} --dport {}", self.service.port)
    }

    /// Returns whether an endpoint needs its own chain, which records session affinity and masquerades hairpin traffic.
    /// A remote endpoint's hairpin traffic needs it only with `externalTrafficPolicy: Local`, as it is masqueraded
    /// otherwise.
    fn has_chain(&self, endpoint: &Endpoint) -> bool {
        !self.compact || !endpoint.remote || self.service.external_local || self.service.affinity_seconds.is_some()
    }

    fn internal_chain(&self) -> &str {
        if self.service.internal_local { &self.chains.local } else { &self.chains.cluster }
    }

    fn external_policy_chain(&self) -> &str {
        if self.service.external_local { &self.chains.local } else { &self.chains.cluster }
    }

    /// If other nodes have endpoints, traffic is dropped instead of rejected, so that a client or load balancer tries
    /// there.
    fn no_endpoints_target(&self) -> &'static str {
        if self.has_any { "DROP" } else { "REJECT" }
    }

    /// Appends the rule for traffic that `matches` and has no endpoint under its policy.
    fn add_no_endpoints_rule(&self, body: &mut String, chain: &str, matches: &str) {
        let endpoints = if self.has_any { "local endpoints" } else { "endpoints" };
        let comment = format!("{} has no {endpoints}", self.name);
        commented(body, chain, &comment, format_args!("{matches} -j {}", self.no_endpoints_target()));
    }

    fn health_check(&self, port: u16, out: &mut ServiceRules) {
        if port != 0 {
            let (body, comment) = (&mut out.filter_node_ports, format!("{} health check node port", self.name));
            commented(body, NODE_PORTS, &comment, format_args!("-m tcp -p tcp --dport {port} -j ACCEPT"));
        }
    }

    fn cluster_ip(&self, out: &mut ServiceRules) {
        let destination = self.destination(self.service.cluster_ip);
        if self.compact {
            let (bucket, target) = if self.has_internal {
                (&mut out.bucket, self.internal_chain())
            } else {
                (&mut out.filter_bucket, self.no_endpoints_target())
            };
            let (bucket, lines) = bucket.get_or_insert((buckets::bucket_of(self.service.cluster_ip), String::new()));
            append_rule(lines, format_args!("-A {} {destination} -j {target}", buckets::chain(*bucket)));
        } else if self.has_internal {
            let (comment, chain) = (format!("{} cluster IP", self.name), self.internal_chain());
            commented(&mut out.nat_services, SERVICES, &comment, format_args!("{destination} -j {chain}"));
        } else {
            self.add_no_endpoints_rule(&mut out.filter_services, SERVICES, &destination);
        }
    }

    fn external_ips(&self, out: &mut ServiceRules) {
        for ip in &self.service.external_ips {
            self.external_address(*ip, "external IP", &self.chains.external, out);
        }
    }

    fn load_balancer_ips(&self, out: &mut ServiceRules) {
        let chain = if self.source_ranges_apply { &self.chains.firewall } else { &self.chains.external };
        for ip in &self.service.load_balancer_ips {
            self.external_address(*ip, "loadbalancer IP", chain, out);
            if self.source_ranges_apply {
                let comment = format!("{} traffic not accepted by {chain}", self.name);
                let destination = self.destination(*ip);
                commented(&mut out.filter_firewall, PROXY_FIREWALL, &comment, format_args!("{destination} -j DROP"));
            }
        }
        if self.source_ranges_apply {
            out.chains.push((chain.clone(), self.firewall_body()));
        }
    }

    fn external_address(&self, ip: IpAddr, what: &str, chain: &str, out: &mut ServiceRules) {
        let destination = self.destination(ip);
        if self.has_any {
            let comment = format!("{} {what}", self.name);
            commented(&mut out.nat_services, SERVICES, &comment, format_args!("{destination} -j {chain}"));
        }
        if !self.has_external {
            self.add_no_endpoints_rule(&mut out.filter_external, EXTERNAL_SERVICES, &destination);
        }
    }

    fn firewall_body(&self) -> String {
        let (chain, external) = (&self.chains.firewall, &self.chains.external);
        let (mut body, comment) = (String::new(), format!("{} loadbalancer IP", self.name));
        for source in self.service.allowed_sources(&self.config.node_ips).unwrap_or_default() {
            commented(&mut body, chain, &comment, format_args!("-s {source} -j {external}"));
        }
        let rest = format!("other traffic to {} will be dropped by {PROXY_FIREWALL}", self.name);
        append_rule(&mut body, format_args!("-A {chain} -m comment --comment \"{rest}\""));
        body
    }

    fn node_port(&self, out: &mut ServiceRules) {
        let port = self.service.node_port;
        if port == 0 {
            return;
        }
        let protocol = self.service.protocol.as_lower();
        let matches = format!("-m {protocol} -p {protocol} --dport {port}");
        if self.has_any {
            let (body, name, chain) = (&mut out.nat_node_ports, &self.name, &self.chains.external);
            append_rule(body, format_args!("-A {NODE_PORTS} -m comment --comment {name} {matches} -j {chain}"));
        }
        if !self.has_external {
            let matches = format!("-m addrtype --dst-type LOCAL {matches}");
            self.add_no_endpoints_rule(&mut out.filter_external, EXTERNAL_SERVICES, &matches);
        }
    }

    fn external_chain(&self, out: &mut ServiceRules) {
        if !self.service.externally_accessible() || !self.has_any {
            return;
        }
        let (chain, cluster, name) = (&self.chains.external, &self.chains.cluster, &self.name);
        let mut body = String::new();
        let mut rule = |comment: &str, rest: &str| {
            let comment = format!("{comment} for {name} external destinations");
            commented(&mut body, chain, &comment, format_args!("{rest}"));
        };
        if self.service.external_local {
            if let Some(local) = self.config.local_detector.pod_traffic_match() {
                rule("pod traffic", &format!("{local} -j {cluster}"));
            }
            let from_node = "-m addrtype --src-type LOCAL";
            rule("masquerade LOCAL traffic", &format!("{from_node} -j {MARK_MASQ}"));
            rule("route LOCAL traffic", &format!("{from_node} -j {cluster}"));
        } else {
            rule("masquerade traffic", &format!("-j {MARK_MASQ}"));
        }
        if self.has_external {
            append_rule(&mut body, format_args!("-A {chain} -j {}", self.external_policy_chain()));
        }
        out.chains.push((chain.clone(), body));
    }

    fn policy_chain(&self, chain: &str, wanted: bool, endpoints: &[&Endpoint], out: &mut ServiceRules) {
        if !wanted || endpoints.is_empty() {
            return;
        }
        let mut body = String::new();
        if chain == self.internal_chain() && !self.compact {
            self.masquerade(chain, &mut body);
        }
        self.add_balancing_rules(chain, endpoints, &mut body);
        out.chains.push((chain.to_owned(), body));
    }

    fn masquerade(&self, chain: &str, body: &mut String) {
        let Some(matches) = self.config.masquerade_match() else { return };
        let destination = self.destination(self.service.cluster_ip);
        let comment = format!("{} cluster IP", self.name);
        commented(body, chain, &comment, format_args!("{destination}{matches} -j {MARK_MASQ}"));
    }

    /// Picks each endpoint with a probability of one over the number that are left, which makes all equally likely.
    fn add_balancing_rules(&self, chain: &str, endpoints: &[&Endpoint], body: &mut String) {
        let sep =
            |endpoint: &Endpoint| endpoint_chain(&self.name, self.service.protocol, &endpoint.address.to_string());
        let comment = |endpoint: &Endpoint| format!("\"{} -> {}\"", self.name, endpoint.address);
        for endpoint in endpoints.iter().filter(|_| self.service.affinity_seconds.is_some()) {
            let (comment, sep) = (comment(endpoint), sep(endpoint));
            let seconds = self.service.affinity_seconds.unwrap_or_default();
            let recent = format!("-m recent --name {sep} --rcheck --seconds {seconds} --reap");
            append_rule(body, format_args!("-A {chain} -m comment --comment {comment} {recent} -j {sep}"));
        }
        for (i, endpoint) in endpoints.iter().enumerate() {
            let chance = match endpoints.len() - i {
                1 => String::new(),
                left => format!("-m statistic --mode random --probability {} ", probability(left)),
            };
            if self.has_chain(endpoint) {
                let (comment, sep) = (comment(endpoint), sep(endpoint));
                append_rule(body, format_args!("-A {chain} -m comment --comment {comment} {chance}-j {sep}"));
            } else {
                let (protocol, address) = (self.service.protocol.as_lower(), endpoint.address);
                append_rule(body, format_args!("-A {chain} -p {protocol} {chance}-j DNAT --to-destination {address}"));
            }
        }
    }

    /// Renders an endpoint's chain. Hairpin traffic, from the endpoint to itself through the Service, is masqueraded.
    fn endpoint(&self, endpoint: &Endpoint, out: &mut ServiceRules) {
        let (name, address) = (&self.name, endpoint.address);
        let chain = endpoint_chain(name, self.service.protocol, &address.to_string());
        let protocol = self.service.protocol.as_lower();
        let mut body = String::new();
        append_rule(
            &mut body,
            format_args!("-A {chain} -m comment --comment {name} -s {} -j {MARK_MASQ}", address.ip()),
        );
        let remember = match self.service.affinity_seconds {
            Some(_) => format!("-m recent --name {chain} --set "),
            None => String::new(),
        };
        let dnat = format_args!("-m {protocol} -p {protocol} -j DNAT --to-destination {address}");
        append_rule(&mut body, format_args!("-A {chain} -m comment --comment {name} {remember}{dnat}"));
        out.chains.push((chain, body));
    }
}

fn append_rule(body: &mut String, rule: std::fmt::Arguments<'_>) {
    let _ = writeln!(body, "{rule}");
}

/// Appends a rule with a quoted comment, followed by its matches and target in `rest`.
fn commented(body: &mut String, chain: &str, comment: &str, rest: std::fmt::Arguments<'_>) {
    append_rule(body, format_args!("-A {chain} -m comment --comment \"{comment}\" {rest}"));
}

fn probability(one_in: usize) -> String {
    format!("{:.10}", 1.0 / one_in as f64)
}
