//! Trust bundles and pod certificates in a projected volume. The test acts as the signer. It needs a 1.37 cluster.

use anyhow::{Context, ensure};
use jiff::{SignedDuration, Timestamp};
use pki::{Authority, CertAndKey};
use serde_json::{Value, json};

use super::devices::{pod, runs};
use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const BUNDLE: &str = "example.com:e2e:roots";
const VOLUMES: &str = "nodeName: node-2, volumes: [{name: tls, projected: {sources: [
    {clusterTrustBundle: {signerName: example.com/e2e, labelSelector: {}, path: ca.pem}},
    {clusterTrustBundle: {signerName: kubernetes.io/kube-apiserver-serving, labelSelector: {}, path: api.pem}},
    {podCertificate: {signerName: example.com/e2e, keyType: ECDSAP256, keyPath: key.pem, certificateChainPath: cert.pem}}]}}]";

fn publish(c: &Cluster, pem: &str) -> anyhow::Result<()> {
    let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": BUNDLE}, "spec": {"signerName": "example.com/e2e", "trustBundle": pem}});
    c.apply(&bundle.to_string()).map(drop)
}

/// Waits for a request of the pod that has no answer yet.
fn pending(c: &Cluster) -> anyhow::Result<Value> {
    eventually(PATIENCE, || {
        let list = c.k("get podcertificaterequests --field-selector=spec.podName=certified -o json")?;
        let list: Value = serde_json::from_str(&list)?;
        let mut requests = list["items"].as_array().into_iter().flatten();
        requests.find(|request| request["status"]["conditions"].is_null()).cloned().context("no pending request")
    })
}

/// Issues a certificate and returns it.
fn sign(c: &Cluster, ca: &Authority, request: &Value) -> anyhow::Result<String> {
    let stub = request["spec"]["stubPKCS10Request"].as_str().context("no stub request")?;
    let stub = format!("-----BEGIN CERTIFICATE REQUEST-----\n{stub}\n-----END CERTIFICATE REQUEST-----\n");
    // The CA backdates certificates by five minutes, and the API server accepts only less.
    let start = Timestamp::now() + SignedDuration::from_mins(4);
    let chain = ca.sign(&stub, &["client auth".to_owned()], SignedDuration::from_hours(2), start)?;
    let facts = pki::inspect::facts(&chain)?;
    let issued = json!({"type": "Issued", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": facts.not_before});
    let patch = json!({"status": {"conditions": [issued], "certificateChain": chain, "notBefore": facts.not_before,
        "beginRefreshAt": facts.not_before + SignedDuration::from_hours(1), "notAfter": facts.not_after}});
    let name = request["metadata"]["name"].as_str().context("no name")?;
    c.kubectl(&[
        "patch",
        "podcertificaterequest",
        name,
        "--subresource=status",
        "--type=merge",
        "-p",
        &patch.to_string(),
    ])?;
    Ok(chain)
}

fn read(c: &Cluster, file: &str) -> anyhow::Result<String> {
    eventually(PATIENCE, || c.k(&format!("exec certified -- cat /tls/{file}")))
}

fn await_file(c: &Cluster, file: &str, expected: &str) -> anyhow::Result<()> {
    eventually(PATIENCE, || {
        ensure!(read(c, file)? == expected, "{file} has other contents");
        Ok(())
    })
}

pub fn a_pod_reads_its_trust_bundle_and_certificate(c: &Cluster) -> anyhow::Result<()> {
    let ca = Authority::load(&Authority::create("first", Timestamp::now())?)?;
    publish(c, ca.cert_pem())?;
    c.apply(&pod("certified", "volumeMounts: [{name: tls, mountPath: /tls}]", VOLUMES))?;
    let cert_pem = sign(c, &ca, &pending(c)?)?;
    runs(c, "certified")?;
    await_file(c, "cert.pem", &cert_pem)?;
    await_file(c, "ca.pem", ca.cert_pem())?;
    contains(&read(c, "api.pem")?, &["-----BEGIN CERTIFICATE-----"])?;
    let first = CertAndKey { cert_pem, key_pem: read(c, "key.pem")? };
    ensure!(first.is_matched(), "the key does not match the certificate");

    // A restarted kubelet requests a new certificate. Until that is issued, it keeps the old one and updates the rest.
    c.kill("node-2.kubelet")?;
    c.xtask_up(&[])?;
    let request = pending(c)?;
    let next_ca = Authority::create("second", Timestamp::now())?.cert_pem;
    publish(c, &next_ca)?;
    await_file(c, "ca.pem", &next_ca)?;
    ensure!(read(c, "cert.pem")? == first.cert_pem && read(c, "key.pem")? == first.key_pem, "the old files are gone");
    let cert_pem = sign(c, &ca, &request)?;
    await_file(c, "cert.pem", &cert_pem)?;
    ensure!(CertAndKey { cert_pem, key_pem: read(c, "key.pem")? }.is_matched(), "the new key does not match");

    c.k("delete pod certified")?;
    c.k(&format!("delete clustertrustbundle {BUNDLE}")).map(drop)
}
