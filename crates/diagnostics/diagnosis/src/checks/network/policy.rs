//! Evaluates NetworkPolicy for one connection, with the planner whose result kube-podnet enforces.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use api::selector::Selector;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use netpolicy::plan::{Direction, Policy, plan};
use netpolicy::pods::Pods;
use netpolicy::rule::{Protocol, Rule};
use serde_json::{Value, json};

use crate::checks::network::port;
use crate::cluster::object::{Object as _, decode, protocol};
use crate::cluster::source::{NAMESPACE, NETWORK_POLICY};
use crate::evidence::investigation::Investigation;
use crate::findings::report::Reference;
use crate::syntax::text;

/// The API server sets this label on every namespace.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The limit of policies that are evaluated for one pod.
const MAX_POLICIES: usize = 200;

/// The destination of a connection after Service translation.
pub struct Endpoint {
    pub address: IpAddr,
    pub port: u16,
    pub protocol: String,
    pub pod: Option<Value>,
    /// The port before translation.
    pub service_port: Option<u16>,
    /// The EndpointSlice, if this is the built-in kube-dns, which policies treat as a pod.
    pub dns_slice: Option<Value>,
}

impl Endpoint {
    pub fn new(address: IpAddr, port: u16, protocol: &str) -> Self {
        Self { address, port, protocol: protocol.to_owned(), pod: None, service_port: None, dns_slice: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        self.pod.iter().try_for_each(|pod| write!(f, " (pod {})", pod.name()))
    }
}

pub enum Decision {
    Allowed(String),
    Denied(Denial),
}

pub struct Denial {
    pub namespace: String,
    /// The policies that isolate the pod. There is at least one.
    pub policies: Vec<String>,
    pub evidence: Vec<String>,
    /// A policy that allows the peer on the Service's port instead of the pod's port.
    pub policy_with_service_port: Option<String>,
}

impl Denial {
    /// Returns the policies that may have caused this denial, as the free function [`blamed_policies`] does.
    pub fn blamed_policies(&self) -> impl Iterator<Item = Reference> {
        let names = self.policies.iter().map(String::as_str).chain([""]);
        names.map(|name| Reference::named(NETWORK_POLICY, &self.namespace, name))
    }

    pub fn command(&self) -> String {
        text::kubectl("describe networkpolicy", &self.policies[0], &self.namespace)
    }
}

pub fn addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    pod.items("/status/podIPs").filter_map(|entry| entry.text("/ip").parse().ok())
}

/// The policies that select a pod in one direction.
#[derive(Clone, Default)]
struct Selection {
    policies: Vec<Arc<NetworkPolicy>>,
    needs_namespace_labels: bool,
}

/// Caches the last selection, which the replicas behind a Service share, and namespaces.
#[derive(Default)]
pub struct PolicyEvaluator {
    last: Option<(String, Option<Selection>)>,
    namespaces: BTreeMap<String, Option<Value>>,
}

impl PolicyEvaluator {
    /// Returns `None` if something could not be checked.
    pub fn decide(
        &mut self,
        cx: &mut Investigation<'_>,
        client: &Value,
        to: &Endpoint,
        direction: Direction,
    ) -> Option<Decision> {
        let allowed = |reason: &str| Some(Decision::Allowed(reason.to_owned()));
        let Some(from) = addresses(client).find(|from| from.is_ipv4() == to.address.is_ipv4()) else {
            cx.unchecked(&format!("endpoint {to}"), "the client has no address of that IP family");
            return None;
        };
        let (subject, own, peer) = match (direction, &to.pod) {
            (Direction::Egress, _) => (client, from, to.address),
            (Direction::Ingress, Some(pod)) => (pod, to.address, from),
            (Direction::Ingress, None) => return allowed("the destination is not a pod"),
        };
        if own == peer || subject.items("/status/hostIPs").any(|host| host.text("/ip").parse() == Ok(peer)) {
            return allowed("traffic within a pod, or between a pod and its node, is always allowed");
        }
        let selection = self.selection(cx, subject, direction)?;
        let dns = to.dns_slice.iter();
        let names = BTreeSet::from_iter([client].into_iter().chain(&to.pod).chain(dns).map(|it| it.namespace()));
        let namespaces = names.into_iter().map(|name| self.namespace(cx, name, selection.needs_namespace_labels));
        let namespaces = namespaces.collect::<Option<Vec<_>>>()?;
        let resolved = plan_policies(client, to, subject, direction, &selection.policies, &namespaces);
        let policies = cx.or_unchecked("NetworkPolicy", resolved)?;
        if policies.is_empty() {
            let end = if direction == Direction::Egress { "it" } else { "the destination" };
            return allowed(&format!("no NetworkPolicy isolates {end}"));
        }
        let port = (to.address, Protocol::parse(Some(&to.protocol))?, to.port);
        Some(evaluate(&policies, subject, peer, port, to.service_port))
    }

    fn selection(&mut self, cx: &mut Investigation<'_>, pod: &Value, direction: Direction) -> Option<Selection> {
        let key = format!("{direction:?} {} {}", pod.namespace(), pod.at("/metadata/labels"));
        self.last.take_if(|(known, _)| *known != key);
        self.last.get_or_insert_with(|| (key, load_selecting_policies(cx, pod, direction))).1.clone()
    }

    /// Many users cannot read namespaces, so they are read only if a selector needs more than the name.
    fn namespace(&mut self, cx: &mut Investigation<'_>, name: &str, needs_labels: bool) -> Option<Arc<Namespace>> {
        let namespace = if needs_labels {
            self.namespaces.entry(name.to_owned()).or_insert_with(|| cx.get(NAMESPACE, "", name).found()).clone()?
        } else {
            json!({"metadata": {"name": name, "labels": {NAME_LABEL: name}}})
        };
        cx.or_unchecked("NetworkPolicy", decode(&namespace).map(Arc::new))
    }
}

fn selects(policy: &Value, pod: &Value, direction: Direction) -> bool {
    let selector = Selector::from_value(policy.at("/spec/podSelector"));
    let is_unrelated = selector.is_ok_and(|selector| !selector.is_nothing() && !pod.is_selected_by(&selector));
    !is_unrelated && policy.items("/spec/policyTypes").any(|listed| *listed == format!("{direction:?}"))
}

/// The policies that isolate a pod, for checks in which the peer is unknown.
pub fn isolating_policies(cx: &mut Investigation<'_>, pod: &Value, direction: Direction) -> Option<Vec<Value>> {
    let mut policies = Vec::new();
    cx.list(NETWORK_POLICY.within(pod.namespace()), &mut |policy| {
        if policies.len() <= MAX_POLICIES && !pod.flag("/spec/hostNetwork") && selects(&policy, pod, direction) {
            policies.push(policy);
        }
    })?;
    let policies = Some(policies).filter(|policies| policies.len() <= MAX_POLICIES);
    cx.or_unchecked(
        "NetworkPolicy",
        policies.ok_or_else(|| format!("the limit is {MAX_POLICIES} policies that select one pod")),
    )
}

/// The policies, and any deleted policy of their namespace, which may have allowed the traffic.
pub fn blamed_policies(policies: &[Value]) -> impl Iterator<Item = Reference> {
    policies
        .iter()
        .map(Reference::to)
        .chain(policies.first().map(|it| Reference::named(NETWORK_POLICY, it.namespace(), "")))
}

/// Whether a rule includes a port. Without the destination pod, a named port can be any.
pub fn allows_port(rule: &Value, port: u16, proto: &str, pod: Option<&Value>) -> bool {
    let includes = |listed: &Value| match &listed["port"] {
        Value::Null => true,
        name @ Value::String(_) => pod.is_none_or(|pod| port::number(pod, name) == Some(port)),
        first => (first.int("")..=first.int("").max(listed.int("/endPort"))).contains(&port.into()),
    };
    !rule.has("/ports/0") || rule.items("/ports").any(|listed| protocol(listed) == proto && includes(listed))
}

/// Whether all of a rule's peers are pods of the policy's own namespace.
pub fn is_local(rule: &Value, peers: &str) -> bool {
    rule.items(peers).len() > 0
        && rule.items(peers).all(|peer| !peer.has("/namespaceSelector") && !peer.has("/ipBlock"))
}

fn load_selecting_policies(cx: &mut Investigation<'_>, pod: &Value, direction: Direction) -> Option<Selection> {
    let (rules, peers) = match direction {
        Direction::Egress => ("/spec/egress", "/to"),
        Direction::Ingress => ("/spec/ingress", "/from"),
    };
    let (mut selection, mut result) = (Selection::default(), Ok(()));
    cx.list(NETWORK_POLICY.within(pod.namespace()), &mut |policy| {
        if !selects(&policy, pod, direction) {
            return;
        }
        let peers = policy.items(rules).flat_map(|rule| rule.items(peers));
        let mut selectors = peers.filter_map(|peer| Selector::from_value(&peer["namespaceSelector"]).ok());
        selection.needs_namespace_labels |=
            selectors.any(|it| it.requirements().iter().any(|term| term.key != NAME_LABEL));
        match decode(&policy) {
            Ok(policy) if selection.policies.len() < MAX_POLICIES => selection.policies.push(Arc::new(policy)),
            Ok(_) => result = Err(format!("the limit is {MAX_POLICIES} policies that select one pod")),
            Err(error) => result = Err(error),
        }
    })?;
    cx.or_unchecked("NetworkPolicy", result.map(|()| selection))
}

/// Runs kube-podnet's planner on only the client and the destination, and returns the policies that isolate `subject`.
fn plan_policies(
    client: &Value,
    to: &Endpoint,
    subject: &Value,
    direction: Direction,
    policies: &[Arc<NetworkPolicy>],
    namespaces: &[Arc<Namespace>],
) -> Result<Vec<Policy>, String> {
    let pods =
        [client].into_iter().chain(&to.pod).map(|pod| decode(pod).map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
    let dns = to.dns_slice.as_ref().map(decode).transpose()?.map(|slice| netpolicy::dns::placeholder_pod(&slice));
    let (pods, dns) = (Pods::new(&pods, namespaces), Pods::new(dns.as_slice(), namespaces));
    let Some(filter) = plan(subject.text("/spec/nodeName"), policies, &pods, &dns).remove(&direction) else {
        return Ok(Vec::new());
    };
    let key = format!("{}/{}", subject.namespace(), subject.name());
    let indices = filter.pods.iter().filter(|pod| pod.name == key).flat_map(|pod| &pod.policies);
    Ok(indices.map(|index| filter.policies[*index].clone()).collect())
}

fn evaluate(
    policies: &[Policy],
    subject: &Value,
    peer: IpAddr,
    port: (IpAddr, Protocol, u16),
    service_port: Option<u16>,
) -> Decision {
    let has_peer = |rule: &Rule| rule.peers.as_ref().is_none_or(|peers| peers.iter().any(|net| net.contains(&peer)));
    let has_port = |rule: &Rule| rule.ports.as_ref().is_none_or(|ports| ports.has(port));
    let mut denial = Denial {
        namespace: subject.namespace().to_owned(),
        policies: Vec::new(),
        evidence: Vec::new(),
        policy_with_service_port: None,
    };
    for Policy { name, rules } in policies {
        let problem = if rules.iter().any(|rule| has_peer(rule) && has_port(rule)) {
            return Decision::Allowed(format!("NetworkPolicy {name} allows the connection"));
        } else if rules.is_empty() {
            "allows nothing in this direction"
        } else if rules.iter().any(has_peer) {
            let has_service_port = |rule: &Rule| {
                rule.ports.as_ref().zip(service_port).is_some_and(|(ports, it)| ports.has((port.0, port.1, it)))
            };
            if rules.iter().any(|rule| has_peer(rule) && has_service_port(rule)) {
                denial.policy_with_service_port = Some(name.to_string());
            }
            "allows this peer only on other ports"
        } else {
            "has no rule that matches this peer"
        };
        denial.evidence.push(format!("NetworkPolicy {name} selects pod {} and {problem}", subject.name()));
        denial.policies.push(name.rsplit('/').next().unwrap_or(name).to_owned());
    }
    Decision::Denied(denial)
}
