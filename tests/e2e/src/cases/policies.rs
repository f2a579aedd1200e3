//! NetworkPolicy, between the pods of two nodes.

use anyhow::ensure;

use super::{client, web};
use crate::cluster::{Cluster, PATIENCE, eventually};

const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guests-only, namespace: fenced}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{podSelector: {matchLabels: {guest: invited}}}]
    ports: [{port: 8080}]
";

pub fn only_whom_a_policy_names_gets_through(c: &Cluster) -> anyhow::Result<()> {
    c.k("create namespace fenced")?;
    eventually(PATIENCE, || c.k("get serviceaccount default -n fenced"))?;
    c.apply(POLICY)?;
    c.feed(&["apply", "-n", "fenced"], &format!("{}      nodeName: node-1\n", web("web", 1)))?;
    c.k("expose deployment web -n fenced --port=8080")?;
    for (name, node) in [("near", "node-1"), ("far", "node-2")] {
        c.feed(&["apply", "-n", "fenced"], &format!("{}  nodeName: {node}\n", client(name)))?;
    }
    c.k("label pod near far -n fenced guest=invited")?;
    // The policy does not name the kubelet, and its probes pass.
    c.k("rollout status deployment/web -n fenced --timeout=60s")?;
    c.k("wait pod/near pod/far -n fenced --for=condition=Ready --timeout=60s")?;
    let address = c.k("get service web -n fenced -o jsonpath={.spec.clusterIP}")?;
    let ask = |pod: &str| c.k(&format!("exec {pod} -n fenced -- timeout 1 wget -q -O - http://{address}:8080/"));
    for pod in ["near", "far"] {
        eventually(PATIENCE, || ask(pod))?;
        c.k(&format!("label pod {pod} -n fenced guest-"))?;
        eventually(PATIENCE, || {
            ensure!(ask(pod).is_err(), "{pod} still gets through");
            Ok(())
        })?;
    }
    c.k("delete networkpolicy guests-only -n fenced")?;
    eventually(PATIENCE, || ask("far"))?;
    c.k("delete namespace fenced --wait=false").map(drop)
}
