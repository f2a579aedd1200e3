//! Bootstrap tokens, and how a host that has one comes to trust a cluster.
//! https://kubernetes.io/docs/reference/setup-tools/kubeadm/kubeadm-join/#discovering-what-cluster-ca-to-trust

use std::time::Duration;

use anyhow::{Context, ensure};
use client::kubeconfig::Kubeconfig;
use host_setup::certs;
use host_setup::rest::Api;
use host_setup::system::retry;
use jiff::{SignedDuration, Timestamp};
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use crate::addons::CLUSTER_INFO;
use crate::config::{BootstrapToken, Host};
use crate::{cluster_state, shared_keys};

pub const CERTS_SECRET: &str = "kubeadm-certs";
/// The lifetime of the uploaded certificates, as in upstream's kubeadm.
const CERTS_TTL: SignedDuration = SignedDuration::from_hours(2);
/// How long the controller manager may take to sign `cluster-info` with a new token.
const SIGNATURE_TIMEOUT: Duration = Duration::from_secs(20);
const GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";

#[derive(Clone)]
pub struct Token {
    pub id: String,
    secret: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.****", self.id)
    }
}

impl std::str::FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = |part: &str, length| part.len() == length && part.bytes().all(|byte| LETTERS.contains(&byte));
        let parts = text.split_once('.').filter(|(id, secret)| is_valid(id, 6) && is_valid(secret, 16));
        let (id, secret) = parts.ok_or("a bootstrap token must have the form [a-z0-9]{6}.[a-z0-9]{16}")?;
        Ok(Self { id: id.to_owned(), secret: secret.to_owned() })
    }
}

impl Token {
    pub fn generate() -> Self {
        let word = |length| {
            (0..length).filter_map(|_| LETTERS.choose(&mut rand::rng()).map(|byte| char::from(*byte))).collect()
        };
        Self { id: word(6), secret: word(16) }
    }

    pub fn text(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// Returns the CAs in `cluster-info` if this token has signed it. If pins are given, returns only the CAs that
    /// match one.
    fn verify_cluster_info(&self, info: &Value, pins: &[String]) -> anyhow::Result<String> {
        let (kubeconfig, id) = (info["data"]["kubeconfig"].as_str().unwrap_or_default(), &self.id);
        let signature = info["data"][format!("jws-kubeconfig-{id}")].as_str();
        let signature = signature.with_context(|| {
            format!("bootstrap token {id} is unknown or expired: run `kubeadm token create` on a control-plane node")
        })?;
        ensure!(
            signature == pki::token::detached(kubeconfig, id, &self.secret),
            "the signature of the cluster-info ConfigMap does not match the bootstrap token"
        );
        let bundle = certs::data(kubeconfig, "certificate-authority")
            .context("the cluster-info ConfigMap has no CA certificate")?;
        let pins = Vec::from_iter(pins.iter().map(|pin| pin.to_ascii_lowercase()));
        let is_pinned = |pem: &&str| pins.is_empty() || cluster_state::pins(pem).iter().any(|pin| pins.contains(pin));
        let trusted: String = pki::inspect::each(&bundle).filter(is_pinned).collect();
        ensure!(
            !trusted.is_empty(),
            "cluster CA hash {} does not match --discovery-token-ca-cert-hash",
            cluster_state::pins(&bundle).join(",")
        );
        Ok(trusted)
    }

    /// Verifies the cluster at `host:port`, and returns a kubeconfig that authenticates with this token. It waits
    /// up to `timeout` for a cluster that is still being created, but reports a wrong token or pin sooner.
    pub fn discover(&self, endpoint: &str, pins: &[String], timeout: Duration) -> anyhow::Result<Kubeconfig> {
        let server = format!("https://{endpoint}");
        let api = Api::anonymous(&server)?;
        if let Err(error) = api.get(CLUSTER_INFO) {
            println!("[discovery] wait up to {} s for the cluster at {endpoint}: {error:#}", timeout.as_secs());
            retry(timeout, || api.get(CLUSTER_INFO))?;
        }
        let trusted =
            retry(timeout.min(SIGNATURE_TIMEOUT), || self.verify_cluster_info(&api.get(CLUSTER_INFO)?, pins))?;
        Kubeconfig::from_pem(server.parse()?, Some(trusted.as_bytes()), None)?.with_token(self.text())
    }

    pub fn join_command(&self, endpoint: &str, bundle: &str) -> String {
        let pins = cluster_state::pins(bundle).join(",");
        format!("kubeadm join {endpoint} --token {} --discovery-token-ca-cert-hash {pins}", self.text())
    }
}

/// A bootstrap token with its validated settings.
#[derive(Clone)]
pub struct ValidatedToken {
    pub token: Token,
    data: Value,
}

impl ValidatedToken {
    pub fn new(spec: &BootstrapToken, now: Timestamp) -> anyhow::Result<Self> {
        ensure!(!spec.ttl.is_negative(), "bootstrap token TTL must not be negative; use 0 for no expiration");
        let given = spec.token.as_deref().filter(|text| !text.is_empty());
        let token: Token = given.map_or_else(|| Ok(Token::generate()), str::parse).map_err(anyhow::Error::msg)?;
        let mut data = json!({"token-id": token.id, "token-secret": token.secret, "description": spec.description});
        for usage in &spec.usages {
            ensure!(
                matches!(&**usage, "signing" | "authentication"),
                "invalid bootstrap token usage {usage:?}: must be signing or authentication"
            );
            data[format!("usage-bootstrap-{usage}")] = "true".into();
        }
        let groups = spec.groups.clone().unwrap_or_else(|| vec![GROUP.to_owned()]);
        let is_plain = |name: &str| {
            (1..=256).contains(&name.len())
                && !name.ends_with([':', '-'])
                && name.bytes().all(|c| LETTERS.contains(&c) || b":-".contains(&c))
        };
        for group in &groups {
            ensure!(
                group.strip_prefix("system:bootstrappers:").is_some_and(is_plain),
                "invalid bootstrap token group {group:?}: must have the form system:bootstrappers:NAME"
            );
        }
        if !groups.is_empty() && data["usage-bootstrap-authentication"] == "true" {
            data["auth-extra-groups"] = groups.join(",").into();
        }
        if let Some(end) = spec.expires.or((!spec.ttl.is_zero()).then_some(now.checked_add(spec.ttl)?)) {
            data["expiration"] = format!("{end:.0}").into();
        }
        Ok(Self { token, data })
    }

    pub fn secret(&self) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token", "stringData": self.data,
            "metadata": {"name": format!("bootstrap-token-{}", self.token.id), "namespace": "kube-system"},
        })
    }
}

/// Uploads the encrypted certificates for joining control-plane nodes. The Secret is owned by a token without usages,
/// so it is deleted when that token expires.
pub fn upload_certs(api: &Api, host: &Host, key: &str) -> anyhow::Result<()> {
    let description = "Proxy for managing TTL for the kubeadm-certs secret".to_owned();
    let timer = BootstrapToken { description, ttl: CERTS_TTL, usages: Vec::new(), ..Default::default() };
    let owner = api.apply(&ValidatedToken::new(&timer, Timestamp::now())?.secret())?["metadata"].take();
    let mut secret = shared_keys::encrypt(CERTS_SECRET, &shared_keys::read(host)?, key);
    secret["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Secret", "name": owner["name"], "uid": owner["uid"]}]);
    api.apply(&secret).map(drop)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;

    use super::*;

    #[test]
    fn a_token_holder_cannot_add_a_ca_beside_the_pinned_one() {
        let [own, other] =
            ["a", "b"].map(|name| pki::Authority::create(name, Timestamp::UNIX_EPOCH).expect("made").cert_pem);
        let (token, both) = (Token::generate(), format!("{other}{own}"));
        let kubeconfig = format!(
            "clusters:\n- cluster:\n    certificate-authority-data: {}",
            base64::prelude::BASE64_STANDARD.encode(&both)
        );
        let signature = pki::token::detached(&kubeconfig, &token.id, &token.secret);
        let info = json!({"data": {"kubeconfig": kubeconfig, format!("jws-kubeconfig-{}", token.id): signature}});
        assert!(token.verify_cluster_info(&info, &[cluster_state::pins(&own)[0].to_uppercase()]).is_ok());
        assert_eq!(token.verify_cluster_info(&info, &cluster_state::pins(&own)).ok(), Some(own));
        assert_eq!(token.verify_cluster_info(&info, &[]).ok(), Some(both));
        assert!(token.verify_cluster_info(&info, &["sha256:00".into()]).is_err());
        assert!(Token { secret: "x".repeat(16), ..token }.verify_cluster_info(&info, &[]).is_err());
    }

    #[test]
    fn a_group_ends_in_a_letter_or_digit() {
        for (name, expected) in [("a:b-1", true), ("a-", false), ("a:", false)] {
            let spec =
                BootstrapToken { groups: Some(vec![format!("system:bootstrappers:{name}")]), ..Default::default() };
            assert_eq!(ValidatedToken::new(&spec, Timestamp::UNIX_EPOCH).is_ok(), expected, "{name}");
        }
    }
}
