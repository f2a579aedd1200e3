//! Approves the CSRs of nodes that the controller manager does not approve. See `docs/design/security.md`.

use std::net::IpAddr;

use base64::Engine as _;
use controllers::balancer::AddressRange;
use host_setup::rest::{Api, SIGNING_REQUESTS, each, has_condition};
use host_setup::{certs, files};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::config::{Host, Servers};
use crate::{node_addresses, paths};

pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// The annotation in which a serving CSR shows the certificate that it renews.
pub const CURRENT_CERTIFICATE: &str = "coxswain.io/current-certificate";
const NODES_GROUP: &str = "system:nodes";
const NODE: &str = "system:node:";
/// Limits the SANs of a request, because each is compared with the names of all nodes.
const MAX_SANS: usize = 32;

struct Approver<'a> {
    host: &'a Host,
    servers: &'a Servers,
    /// The SANs of the API server's certificate, which may include some that are not in the configuration.
    served: Vec<String>,
    nodes: Vec<Value>,
    /// The Leases in `kube-node-lease`.
    leases: Vec<Value>,
    services: Vec<Value>,
    service_cidrs: Vec<IpNet>,
    /// The cluster's CAs.
    bundle: String,
}

pub fn run(api: &Api, host: &Host, servers: &Servers) -> anyhow::Result<()> {
    let mut pending = api.list(SIGNING_REQUESTS)?;
    pending.retain(|request| request["status"]["conditions"].is_null());
    if pending.is_empty() {
        return Ok(());
    }
    let leases = api.list("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")?;
    let served = pki::inspect::facts(&files::text(paths::etc("pki/apiserver.crt"))?)?.names;
    let has_serving = pending.iter().any(|request| request["spec"]["signerName"] == KUBELET_SERVING);
    let (services, service_cidrs) =
        if has_serving { (api.list("/api/v1/services")?, service_cidrs(api)?) } else { Default::default() };
    let (nodes, bundle) = (api.list("/api/v1/nodes")?, files::text(paths::CA)?);
    let approver = Approver { host, servers, served, nodes, leases, services, service_cidrs, bundle };
    for mut request in pending {
        let Some(why) = approver.approval_reason(&request) else { continue };
        request["status"]["conditions"] =
            json!([{"type": "Approved", "status": "True", "reason": "AutoApproved", "message": why}]);
        let name = api::meta::name(&request);
        match api.put(&format!("{SIGNING_REQUESTS}/{name}/approval"), &request) {
            Ok(_) => tracing::info!(name, why, "approved CertificateSigningRequest"),
            // Usually another control-plane node approved it first. Otherwise the next reconcile retries.
            Err(error) => tracing::debug!(name, %error, "failed to approve CertificateSigningRequest"),
        }
    }
    Ok(())
}

fn service_cidrs(api: &Api) -> anyhow::Result<Vec<IpNet>> {
    let list = api.find("/apis/networking.k8s.io/v1/servicecidrs")?.unwrap_or_default();
    let cidrs = each(&list["items"]).flat_map(|item| each(&item["spec"]["cidrs"]));
    Ok(cidrs.filter_map(|cidr| cidr.as_str()?.parse().ok()).collect())
}

/// Returns a Service's addresses, load balancer hostnames and `NAME.NAMESPACE`, in canonical form.
fn service_names(service: &Value) -> impl Iterator<Item = String> {
    let (spec, ingress) = (&service["spec"], each(&service["status"]["loadBalancer"]["ingress"]));
    let ips = each(&spec["clusterIPs"]).chain(each(&spec["externalIPs"])).chain([&spec["loadBalancerIP"]]);
    let all = ips.chain(ingress.flat_map(|one| [&one["ip"], &one["hostname"]]));
    let short = ["name", "namespace"].map(|field| service["metadata"][field].as_str().unwrap_or_default()).join(".");
    all.filter_map(Value::as_str).map(certs::canonical_san).chain([short])
}

impl Approver<'_> {
    fn approval_reason(&self, request: &Value) -> Option<&'static str> {
        let spec = &request["spec"];
        let pem = String::from_utf8(base64::prelude::BASE64_STANDARD.decode(spec["request"].as_str()?).ok()?).ok()?;
        let (subject, hosts) = (pki::request::subject(&pem).ok()?, pki::request::hosts(&pem).ok()?);
        let user = |prefix, group: &str| {
            spec["username"].as_str()?.strip_prefix(prefix).filter(|_| each(&spec["groups"]).any(|g| g == group))
        };
        let is_for =
            |node: &str| subject.common_name.strip_prefix(NODE) == Some(node) && subject.organizations == [NODES_GROUP];
        match spec["signerName"].as_str()? {
            CLIENT => {
                let is_daemon = matches!(&*subject.common_name, "system:kube-proxy" | "system:kube-podnet");
                let is_allowed = is_daemon && subject.organizations.is_empty() && subject.hosts + subject.others == 0;
                user(NODE, NODES_GROUP)
                    .filter(|_| is_allowed)
                    .map(|_| "Auto approving a node's client certificate for kube-proxy or kube-podnet.")
            }
            KUBELET_SERVING => {
                let node = user(NODE, NODES_GROUP).filter(|node| is_for(node) && hosts.len() <= MAX_SANS)?;
                let current = self.current_sans(request, &subject.common_name).unwrap_or_default();
                hosts
                    .iter()
                    .all(|name| {
                        self.is_san_allowed(node, name) && !self.is_san_taken(node, name, current.contains(name))
                    })
                    .then_some("Auto approving kubelet serving certificate: no other node or API server uses its SANs.")
            }
            KUBELET_CLIENT => {
                let node = user("coxswain:expired-node:", "coxswain:expired-nodes").filter(|node| is_for(node))?;
                let expired = spec["extra"]["coxswain.io/expired-at"][0].as_str()?.parse().ok()?;
                self.was_offline_since(node, expired).then_some(
                    "Auto approving kubelet client certificate: the last one expired while the node was offline.",
                )
            }
            _ => None,
        }
    }

    /// Whether the node has not renewed its Lease since its certificate expired. If it has, it uses another
    /// certificate, so somebody else is presenting this one.
    fn was_offline_since(&self, node: &str, expired: i64) -> bool {
        let is_named = |object: &&Value| object["metadata"]["name"] == node;
        let renewed = self.leases.iter().find(is_named).and_then(api::meta::lease_renewal_time);
        self.nodes.iter().any(|known| is_named(&known)) && renewed.is_some_and(|renewed| renewed.as_second() <= expired)
    }

    /// Returns the SANs of the certificate that a request renews, if the cluster issued it to `user`.
    fn current_sans(&self, request: &Value, user: &str) -> Option<Vec<String>> {
        let facts = pki::inspect::facts(request["metadata"]["annotations"][CURRENT_CERTIFICATE].as_str()?).ok()?;
        let is_genuine = facts.common_name == user && pki::inspect::each(&self.bundle).any(|ca| facts.is_signed_by(ca));
        is_genuine.then(|| facts.names.iter().map(|name| certs::canonical_san(name)).collect())
    }

    /// Whether a Service has this name or address, or may get it from the load balancer's pool.
    fn is_service_address(&self, name: &str) -> bool {
        let args = self.host.cluster.controller_manager.extra_args.iter();
        let pool = args.filter(|arg| arg.name == "load-balancer-addresses").flat_map(|arg| arg.value.split(','));
        let mut pool = pool.filter_map(|range| range.parse::<AddressRange>().ok());
        let name = certs::canonical_san(name);
        name.parse().is_ok_and(|ip| pool.any(|range| range.contains(&ip)))
            || self.services.iter().flat_map(service_names).any(|taken| taken == name)
    }

    /// Whether another Node or a Service lists `name`. Only an older, Ready Node stops a renewal, so that a stale Node, a
    /// new worker or an external IP cannot let a working node's certificate expire.
    fn is_san_taken(&self, node: &str, name: &str, is_renewal: bool) -> bool {
        let (own, others): (Vec<_>, Vec<_>) = self.nodes.iter().partition(|one| one["metadata"]["name"] == node);
        let mut claimants = others
            .into_iter()
            .filter(|other| other["metadata"]["name"] == name || node_addresses::node_has_address(other, name));
        if !is_renewal {
            return claimants.next().is_some() || self.is_service_address(name);
        }
        let created = |node: &Value| node["metadata"]["creationTimestamp"].as_str().map(str::to_owned);
        claimants.any(|other| has_condition(other, "Ready") && own.iter().all(|own| created(other) <= created(own)))
    }

    /// Whether `name` belongs to no API server, pod or Service CIDR. Clients trust the same CA for those.
    fn is_san_allowed(&self, node: &str, name: &str) -> bool {
        let networking = &self.host.cluster.networking;
        let is_allowed = match name.parse::<IpAddr>() {
            Ok(ip) => {
                ip.to_canonical() == ip
                    && !ip.is_loopback()
                    && !ip.is_unspecified()
                    && !networking.service_subnet.contains(&ip)
                    && !self.service_cidrs.iter().any(|cidr| cidr.contains(&ip))
                    && !networking.pod_subnet.contains(&ip)
            }
            Err(_) => {
                name == node
                    && api::names::dns_1123_subdomain(name).is_empty()
                    && name.split('.').all(|label| label != "svc")
            }
        };
        is_allowed
            && self.servers.iter().all(|(server, address)| server != name && address.ip().to_string() != name)
            && pki::layout::certificates(&self.host.pki_layout())
                .iter()
                .flat_map(|own| &own.leaf.names)
                .chain(&self.served)
                .all(|own| !certs::san_matches(own, name))
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use pki::Leaf;

    use super::*;

    /// Checks a request from `user`, who is in the group that matches its name, and whose certificates expired at
    /// second 100.
    fn check(user: &str, signer: &str, leaf: &Leaf, expected: bool) {
        check_renewal(user, signer, leaf, ("", ""), expected);
    }

    /// Like [`check`], with the certificate that is renewed and the cluster's CA.
    fn check_renewal(user: &str, signer: &str, leaf: &Leaf, (current, ca): (&str, &str), expected: bool) {
        let (mut host, servers) =
            (crate::config::tests::host(true), [("b".to_owned(), ([192, 0, 2, 2], 6443).into())].into());
        let node = |name: &str, address: &str| json!({"metadata": {"name": name}, "status": {"addresses": [{"address": address}], "conditions": [{"type": "Ready", "status": "True"}]}});
        let lease = |name: &str, second| json!({"metadata": {"name": name}, "spec": {"renewTime": Timestamp::constant(second, 0)}});
        let mut nodes = vec![
            node("w", "192.0.2.5"),
            node("x", "192.0.2.6"),
            node("newer", "192.0.2.20"),
            node("down", "FD00:0::21"),
        ];
        nodes[2]["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
        nodes[2]["metadata"]["annotations"] = json!({"alpha.kubernetes.io/provided-node-ip": "192.0.2.22"});
        nodes[3]["status"]["conditions"] = json!([]);
        // The requester has written all that it asks for into its own status.
        if let Some(own) = nodes.iter_mut().find(|own| own["metadata"]["name"].as_str() == user.strip_prefix(NODE)) {
            own["status"]["addresses"] = leaf.names.iter().map(|name| json!({"address": name})).collect();
        }
        let pool = crate::config::Arg { name: "load-balancer-addresses".into(), value: "192.0.2.40-192.0.2.49".into() };
        host.cluster.controller_manager.extra_args.push(pool);
        let service = json!({
            "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"externalIPs": ["192.0.2.30"]},
            "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.31"}, {"hostname": "lb.example"}]}},
        });
        let approver = Approver {
            host: &host,
            servers: &servers,
            served: vec!["API.example".into(), "fd00:0::9".into(), "*.Wild.example".into()],
            nodes,
            leases: vec![lease("w", 90), lease("x", 110), lease("gone", 90)],
            services: vec![service],
            service_cidrs: vec!["10.200.0.0/24".parse().expect("a CIDR")],
            bundle: ca.to_owned(),
        };
        let group = match user.rsplit_once(':') {
            Some((kind, _)) => format!("{kind}s"),
            None => NODES_GROUP.to_owned(),
        };
        let request = base64::prelude::BASE64_STANDARD
            .encode(pki::request::generate_csr(leaf, Default::default()).expect("a request").0);
        let extra = json!({"coxswain.io/expired-at": ["100"]});
        let spec =
            json!({"username": user, "groups": [group], "signerName": signer, "request": request, "extra": extra});
        let request = json!({"metadata": {"annotations": {CURRENT_CERTIFICATE: current}}, "spec": spec});
        assert_eq!(approver.approval_reason(&request).is_some(), expected, "{user} {leaf:?}");
    }

    fn node(name: &str) -> Leaf {
        Leaf::client(&format!("{NODE}{name}"), Some(NODES_GROUP))
    }

    #[test]
    fn a_serving_certificate_with_the_sans_of_others_is_not_approved() {
        let serving = |name: &str, host: &str, expected| {
            check(
                &format!("{NODE}{name}"),
                KUBELET_SERVING,
                &Leaf { names: vec![host.into()], ..node(name) },
                expected,
            );
        };
        ["w", "192.0.2.5"].into_iter().for_each(|own| serving("w", own, true));
        for taken in
            ["x", "192.0.2.6", "192.0.2.1", "192.0.2.2", "::ffff:192.0.2.2", "10.96.0.1", "10.244.1.1", "127.0.0.1"]
        {
            serving("w", taken, false);
        }
        for taken in ["192.0.2.20", "fd00::21", "192.0.2.22", "192.0.2.30", "192.0.2.31", "192.0.2.45", "10.200.0.7"] {
            serving("w", taken, false);
        }
        ["web.shop", "lb.example"].into_iter().for_each(|name| serving(name, name, false));
        serving("w", "fd00::9", false);
        serving("w.wild.example", "w.wild.example", false);
        serving("w.wild.example", "192.0.2.7", true);
        serving("w.nodes.wild.example", "w.nodes.wild.example", true);
        for name in
            ["api.example", "kubernetes", "Kubernetes", "kubernetes.default", "hook.default.svc", "*.default", "b"]
        {
            serving(name, name, false);
        }
        check("system:node:w", KUBELET_SERVING, &Leaf { names: vec!["w".into()], ..node("x") }, false);
    }

    #[test]
    fn only_the_holder_renews_an_address_that_others_list() -> anyhow::Result<()> {
        let (now, lifetime) = (Timestamp::now(), jiff::SignedDuration::from_hours(1));
        let create = || {
            anyhow::Ok(pki::Authority::load(&pki::Authority::create_with(
                "kubernetes",
                Default::default(),
                lifetime,
                now,
            )?)?)
        };
        let (ca, other_ca) = (create()?, create()?);
        let leaf = |name: &str, ip: &str| Leaf { names: vec![ip.into()], usage: pki::Usage::Server, ..node(name) };
        for (issuer, holder, current, wanted, expected) in [
            (&ca, "w", "192.0.2.30", "192.0.2.30", true),
            (&ca, "w", "192.0.2.5", "192.0.2.30", false),
            (&ca, "x", "192.0.2.30", "192.0.2.30", false),
            (&other_ca, "w", "192.0.2.30", "192.0.2.30", false),
            (&ca, "w", "192.0.2.20", "192.0.2.20", true),
            (&ca, "w", "fd00::21", "fd00::21", true),
            (&ca, "w", "192.0.2.6", "192.0.2.6", false),
        ] {
            let current = issuer.issue_for(&leaf(holder, current), lifetime, now)?.cert_pem;
            check_renewal("system:node:w", KUBELET_SERVING, &leaf("w", wanted), (&current, ca.cert_pem()), expected);
        }
        Ok(())
    }

    #[test]
    fn a_node_gets_the_identities_of_its_daemons_and_no_other() {
        check("system:node:w", CLIENT, &Leaf::client("system:kube-proxy", None), true);
        check("system:node:w", CLIENT, &Leaf::client("system:kube-proxy", Some("kubeadm:cluster-admins")), false);
        check("system:node:w", CLIENT, &Leaf::client("system:kube-scheduler", None), false);
        check("somebody", CLIENT, &Leaf::client("system:kube-proxy", None), false);
        check("coxswain:expired-node:w", CLIENT, &Leaf::client("system:kube-proxy", None), false);
    }

    #[test]
    fn only_a_nodes_last_expired_certificate_can_be_renewed() {
        check("coxswain:expired-node:w", KUBELET_CLIENT, &node("w"), true);
        check("coxswain:expired-node:w", KUBELET_CLIENT, &node("x"), false);
        check("coxswain:expired-node:x", KUBELET_CLIENT, &node("x"), false);
        check("coxswain:expired-node:gone", KUBELET_CLIENT, &node("gone"), false);
    }
}
