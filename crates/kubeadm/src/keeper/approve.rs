//! Which requests of nodes a control plane approves, beside those that the controller manager does
//! (docs/design/security.md).

use std::net::IpAddr;

use base64::Engine as _;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::config::{Host, Servers};
use crate::rest::{Api, SIGNING_REQUESTS, each, has_condition};
use crate::{certs, files, paths};

pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
const NODES: &str = "system:nodes";
const NODE: &str = "system:node:";
/// Each is looked for among those of all nodes.
const MAX_NAMES: usize = 32;

struct Known<'a> {
    host: &'a Host,
    servers: &'a Servers,
    /// The names in the API server's certificate, of which some may be in no configuration.
    served: Vec<String>,
    nodes: Vec<Value>,
    /// Of nodes.
    leases: Vec<Value>,
}

pub fn run(api: &Api, host: &Host, servers: &Servers) -> anyhow::Result<()> {
    let mut pending = api.list(SIGNING_REQUESTS)?;
    pending.retain(|request| request["status"]["conditions"].is_null());
    if pending.is_empty() {
        return Ok(());
    }
    let leases = api.list("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases")?;
    let served = pki::inspect::facts(&files::text(paths::etc("pki/apiserver.crt"))?)?.names;
    let known = Known { host, servers, served, nodes: api.list("/api/v1/nodes")?, leases };
    for mut request in pending {
        let Some(why) = known.approves(&request["spec"]) else { continue };
        request["status"]["conditions"] =
            json!([{"type": "Approved", "status": "True", "reason": "AutoApproved", "message": why}]);
        let name = request["metadata"]["name"].as_str().unwrap_or_default();
        match api.put(&format!("{SIGNING_REQUESTS}/{name}/approval"), &request) {
            Ok(_) => tracing::info!(name, why, "approved CertificateSigningRequest"),
            // Mostly because another control plane was faster; if not, the next look finds it again.
            Err(error) => tracing::debug!(name, %error, "failed to approve CertificateSigningRequest"),
        }
    }
    Ok(())
}

impl Known<'_> {
    fn approves(&self, spec: &Value) -> Option<&'static str> {
        let pem = String::from_utf8(base64::prelude::BASE64_STANDARD.decode(spec["request"].as_str()?).ok()?).ok()?;
        let (subject, hosts) = (pki::request::subject(&pem).ok()?, pki::request::hosts(&pem).ok()?);
        let user = |prefix, group: &str| {
            spec["username"].as_str()?.strip_prefix(prefix).filter(|_| each(&spec["groups"]).any(|g| g == group))
        };
        let is_for =
            |node: &str| subject.common_name.strip_prefix(NODE) == Some(node) && subject.organizations == [NODES];
        match spec["signerName"].as_str()? {
            CLIENT => {
                let is_daemon = matches!(&*subject.common_name, "system:kube-proxy" | "system:kube-podnet");
                let fits = is_daemon && subject.organizations.is_empty() && subject.hosts + subject.others == 0;
                user(NODE, NODES)
                    .filter(|_| fits)
                    .map(|_| "Auto approving a node's client certificate for kube-proxy or kube-podnet.")
            }
            KUBELET_SERVING => {
                let node = user(NODE, NODES).filter(|node| is_for(node) && hosts.len() <= MAX_NAMES)?;
                hosts
                    .iter()
                    .all(|name| self.may_serve(node, name))
                    .then_some("Auto approving kubelet serving certificate: no other node or API server uses its SANs.")
            }
            KUBELET_CLIENT => {
                let node = user("coxswain:expired-node:", "coxswain:expired-nodes").filter(|node| is_for(node))?;
                let expired = spec["extra"]["coxswain.io/expired-at"][0].as_str()?.parse().ok()?;
                self.was_away(node, expired).then_some(
                    "Auto approving kubelet client certificate: the last one expired while the node was offline.",
                )
            }
            _ => None,
        }
    }

    /// A node that has been heard of since then had another certificate, so this one is in other hands.
    fn was_away(&self, node: &str, expired: i64) -> bool {
        let is_named = |object: &&Value| object["metadata"]["name"] == node;
        let heard = self
            .leases
            .iter()
            .find(is_named)
            .and_then(|lease| lease["spec"]["renewTime"].as_str()?.parse::<Timestamp>().ok());
        self.nodes.iter().any(|known| is_named(&known)) && heard.is_some_and(|heard| heard.as_second() <= expired)
    }

    /// The authority is that of the API servers, too: nothing that a client may know one of them by, or a Service within the cluster.
    fn may_serve(&self, node: &str, name: &str) -> bool {
        let networking = &self.host.cluster.networking;
        let fits = match name.parse::<IpAddr>() {
            Ok(ip) => {
                ip.to_canonical() == ip
                    && !ip.is_loopback()
                    && !ip.is_unspecified()
                    && !networking.service_subnet.contains(&ip)
                    && !networking.pod_subnet.contains(&ip)
            }
            Err(_) => {
                name == node
                    && api::names::dns_1123_subdomain(name).is_empty()
                    && name.split('.').all(|label| label != "svc")
            }
        };
        // Not those that are left of hosts which had the address before, nor those that have come later and claim it.
        let age = |of: &Value| of["metadata"]["creationTimestamp"].as_str().map(str::to_owned);
        let own = self.nodes.iter().find(|own| own["metadata"]["name"] == node);
        let counts = |other: &&Value| {
            other["metadata"]["name"] != node
                && has_condition(other, "Ready")
                && own.is_none_or(|own| age(other) <= age(own))
        };
        let others = self.nodes.iter().filter(counts);
        fits && others.flat_map(|other| each(&other["status"]["addresses"])).all(|address| address["address"] != name)
            && self.servers.iter().all(|(server, address)| server != name && address.ip().to_string() != name)
            && pki::layout::certificates(&self.host.layout())
                .iter()
                .flat_map(|own| &own.leaf.names)
                .chain(&self.served)
                .all(|own| !certs::covers(own, name))
    }
}

#[cfg(test)]
mod tests {
    use pki::Leaf;

    use super::*;

    /// `user` is in the group that goes with its name, and any certificate of its has expired at second 100.
    fn check(user: &str, signer: &str, leaf: &Leaf, expected: bool) {
        let (host, servers) =
            (crate::config::tests::host(true), [("b".to_owned(), ([192, 0, 2, 2], 6443).into())].into());
        let node = |name: &str, address: &str| json!({"metadata": {"name": name}, "status": {"addresses": [{"address": address}], "conditions": [{"type": "Ready", "status": "True"}]}});
        let lease = |name: &str, second| json!({"metadata": {"name": name}, "spec": {"renewTime": Timestamp::constant(second, 0)}});
        let nodes = vec![node("w", "192.0.2.5"), node("x", "192.0.2.6")];
        let known = Known {
            host: &host,
            servers: &servers,
            served: vec!["API.example".into(), "fd00:0::9".into(), "*.Wild.example".into()],
            nodes,
            leases: vec![lease("w", 90), lease("x", 110), lease("gone", 90)],
        };
        let group = match user.rsplit_once(':') {
            Some((kind, _)) => format!("{kind}s"),
            None => NODES.to_owned(),
        };
        let request = base64::prelude::BASE64_STANDARD.encode(pki::request::make(leaf).expect("a request").0);
        let extra = json!({"coxswain.io/expired-at": ["100"]});
        let spec =
            json!({"username": user, "groups": [group], "signerName": signer, "request": request, "extra": extra});
        assert_eq!(known.approves(&spec).is_some(), expected, "{user} {leaf:?}");
    }

    fn node(name: &str) -> Leaf {
        Leaf::client(&format!("{NODE}{name}"), Some(NODES))
    }

    #[test]
    fn a_node_serves_under_no_name_of_others() {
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
    fn a_node_gets_the_identities_of_its_daemons_and_no_other() {
        check("system:node:w", CLIENT, &Leaf::client("system:kube-proxy", None), true);
        check("system:node:w", CLIENT, &Leaf::client("system:kube-proxy", Some("kubeadm:cluster-admins")), false);
        check("system:node:w", CLIENT, &Leaf::client("system:kube-scheduler", None), false);
        check("somebody", CLIENT, &Leaf::client("system:kube-proxy", None), false);
        check("coxswain:expired-node:w", CLIENT, &Leaf::client("system:kube-proxy", None), false);
    }

    #[test]
    fn only_the_last_certificate_of_a_node_brings_it_back() {
        check("coxswain:expired-node:w", KUBELET_CLIENT, &node("w"), true);
        check("coxswain:expired-node:w", KUBELET_CLIENT, &node("x"), false);
        check("coxswain:expired-node:x", KUBELET_CLIENT, &node("x"), false);
        check("coxswain:expired-node:gone", KUBELET_CLIENT, &node("gone"), false);
    }
}
