//! Tokens that are kept in Secrets, and certificates that are asked for.

use std::process::Command;

use anyhow::{Context, ensure};

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

const SECRET: &str = "apiVersion: v1
kind: Secret
metadata:
  name: robot-token
  annotations:
    kubernetes.io/service-account.name: robot
type: kubernetes.io/service-account-token
";

pub fn a_secret_is_given_its_accounts_token_and_goes_with_it(c: &Cluster) -> anyhow::Result<()> {
    c.k("create serviceaccount robot")?;
    c.k("patch serviceaccount robot -p {\"secrets\":[{\"name\":\"robot-token\"}]}")?;
    c.apply(SECRET)?;
    let token = token_in(c, "robot-token")?;
    ensure!(!c.k("get secret robot-token -o jsonpath={.data.ca\\.crt}")?.is_empty(), "no authority");
    ensure!(reviewed(c, &token)? == "system:serviceaccount:default:robot", "the API server does not know the token");
    c.k("delete secret robot-token")?;
    ensure!(reviewed(c, &token)?.is_empty(), "the token outlived its Secret");
    c.await_json("serviceaccount robot", "{.secrets[*].name}", "")?;
    c.apply(SECRET)?;
    token_in(c, "robot-token")?;
    c.k("delete serviceaccount robot")?;
    c.k("wait --for=delete secret/robot-token --timeout=30s").map(drop)
}

fn token_in(c: &Cluster, secret: &str) -> anyhow::Result<String> {
    eventually(PATIENCE, || {
        let text = c.kubectl(&["get", "secret", secret, "-o", "go-template={{.data.token | base64decode}}"])?;
        ensure!(text.matches('.').count() == 2, "no token yet");
        Ok(text)
    })
}

/// Whose token the API server says it is.
fn reviewed(c: &Cluster, token: &str) -> anyhow::Result<String> {
    let review = format!("apiVersion: authentication.k8s.io/v1\nkind: TokenReview\nspec:\n  token: {token}\n");
    let output = c.feed(&["create", "-o", "jsonpath={.status.user.username}"], &review)?;
    String::from_utf8(output.stdout).context("a name")
}

/// A key and a request for its certificate, as `openssl` makes them; the key's file.
fn request(c: &Cluster, name: &str, subject: &str, signer: &str) -> anyhow::Result<String> {
    let path = |end: &str| c.dir().join(format!("{name}.{end}")).display().to_string();
    let (key, request) = (path("key"), path("csr"));
    let made = Command::new("openssl")
        .args(["req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", subject, "-keyout", &key, "-out", &request])
        .output()
        .context("cannot run openssl: hack/test installs it")?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let encoded = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, std::fs::read(&request)?);
    c.apply(&format!(
        "apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata:
  name: {name}
spec:
  request: {encoded}
  signerName: kubernetes.io/{signer}
  expirationSeconds: 3600
  usages: [digital signature, client auth]
"
    ))?;
    Ok(key)
}

fn signed(c: &Cluster, name: &str) -> anyhow::Result<String> {
    eventually(PATIENCE, || {
        let text = c.kubectl(&["get", "csr", name, "-o", "go-template={{.status.certificate | base64decode}}"])?;
        ensure!(text.contains("BEGIN CERTIFICATE"), "not signed yet: {text}");
        Ok(text)
    })
}

/// As people are let in: a key of their own, a request, an approval.
pub fn a_certificate_is_asked_for_approved_and_used(c: &Cluster) -> anyhow::Result<()> {
    let path = |name: &str| c.dir().join(name).display().to_string();
    let (cert, config) = (path("ann.crt"), path("ann.conf"));
    let key = request(c, "ann", "/O=people/O=admirals/CN=ann", "kube-apiserver-client")?;
    c.k("certificate approve ann")?;
    std::fs::write(&cert, signed(c, "ann")?)?;
    std::fs::copy(c.dir().join("admin.conf"), &config)?;
    let credentials = ["--client-certificate", &cert, "--client-key", &key, "--embed-certs=true"];
    let set = ["config", "set-credentials", "ann", "--kubeconfig", &config];
    let set: Vec<&str> = set.into_iter().chain(credentials).collect();
    let output = Command::new("kubectl").args(set).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let who = Command::new("kubectl").args(["auth", "whoami", "--user", "ann", "--kubeconfig", &config]).output()?;
    let who = String::from_utf8_lossy(&who.stdout).into_owned();
    crate::cluster::contains(&who, &["ann", "people", "admirals"])?;
    c.k("delete csr ann").map(drop)
}

/// Who may have a kubelet's certificate gets it without anybody's approval.
pub fn kubelets_are_approved_by_themselves(c: &Cluster) -> anyhow::Result<()> {
    request(c, "newcomer", "/O=system:nodes/CN=system:node:newcomer", "kube-apiserver-client-kubelet")?;
    signed(c, "newcomer")?;
    let why = c.kubectl(&["get", "csr", "newcomer", "-o", "jsonpath={.status.conditions[*].message}"])?;
    crate::cluster::contains(&why, &["Auto approving kubelet client certificate after SubjectAccessReview."])?;
    c.k("delete csr newcomer").map(drop)
}

/// Which a node that joins compares with what it has been told; a token that has expired goes.
pub fn cluster_info_is_signed_with_bootstrap_tokens(c: &Cluster) -> anyhow::Result<()> {
    let token = |id: &str, expires: &str| {
        format!(
            "apiVersion: v1
kind: Secret
metadata: {{name: bootstrap-token-{id}, namespace: kube-system}}
type: bootstrap.kubernetes.io/token
stringData: {{token-id: {id}, token-secret: 0123456789abcdef, usage-bootstrap-signing: 'true', expiration: '{expires}'}}
"
        )
    };
    c.apply(&token("abcdef", "2999-01-01T00:00:00Z"))?;
    c.k("create configmap cluster-info -n kube-public --from-literal=kubeconfig=hello")?;
    // As `openssl dgst -sha256 -hmac` has it.
    let signature = "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..MxsnbCjBaYzcbNIFa06F-wuF9LX26rhMlrL4zA1511s";
    c.await_json("configmap cluster-info -n kube-public", "{.data.jws-kubeconfig-abcdef}", signature)?;
    c.apply(&token("expired", "2020-01-01T00:00:00Z"))?;
    c.k("wait --for=delete secret/bootstrap-token-expired -n kube-system --timeout=30s")?;
    c.k("delete secret bootstrap-token-abcdef -n kube-system")?;
    c.await_json("configmap cluster-info -n kube-public", "{.data.jws-kubeconfig-abcdef}", "")?;
    c.k("delete configmap cluster-info -n kube-public").map(drop)
}

const READER: &str = "apiVersion: v1
kind: Pod
metadata: {name: courier}
spec:
  nodeName: node-1
  containers:
  - name: main
    image: busybox:1.36
    command: [sleep, infinity]
    envFrom: [{secretRef: {name: letter}}]
";

pub fn a_kubelet_reads_what_its_pods_need(c: &Cluster) -> anyhow::Result<()> {
    for name in ["letter", "diary"] {
        c.k(&format!("create secret generic {name} --from-literal=a=b"))?;
    }
    c.apply(READER)?;
    c.k("wait pod/courier --for=condition=Ready --timeout=60s")?;
    let of = |node: &str| [format!("--as=system:node:{node}"), "--as-group=system:nodes".to_owned()];
    let [own, group] = of("node-1");
    c.kubectl(&["get", "secret", "letter", &own, &group])?;
    for (node, secret) in [("node-1", "diary"), ("node-2", "letter")] {
        let [user, group] = of(node);
        let words = format!("no relationship found between node '{node}' and this object");
        contains(&c.refused(&["get", "secret", secret, &user, &group])?, &[&words])?;
    }
    c.k("delete pod courier --now")?;
    c.k("delete secret letter diary").map(drop)
}

/// As Prometheus reads them.
pub fn metrics_are_read_with_a_token(c: &Cluster) -> anyhow::Result<()> {
    c.k("create serviceaccount scraper")?;
    let token = c.k("create token scraper")?;
    let server = c.k("config view --minify -o=jsonpath={.clusters[0].cluster.server}")?;
    let (host, _) = server.rsplit_once(':').context("a port")?;
    let read = |port: u16, token: &str| {
        let (header, url) = (format!("Authorization: Bearer {}", token.trim()), format!("{host}:{port}/metrics"));
        let output = Command::new("curl").args(["-sk", "--noproxy", "*", "-H", &header, &url]).output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    ensure!(read(10259, "nonsense")?.starts_with("401") && read(10259, &token)?.starts_with("403"));
    c.k("create clusterrolebinding scraper --clusterrole=system:monitoring --serviceaccount=default:scraper")?;
    eventually(PATIENCE, || crate::cluster::contains(&read(10259, &token)?, &["scheduler_pending_pods"]))?;
    crate::cluster::contains(
        &read(10257, &token)?,
        &[
            "workqueue_depth{name=\"job\"}",
            "rest_client_requests_total{code=\"200\"",
            "leader_election_master_status{name=\"kube-controller-manager\"} 1",
        ],
    )?;
    c.k("delete clusterrolebinding/scraper serviceaccount/scraper").map(drop)
}
