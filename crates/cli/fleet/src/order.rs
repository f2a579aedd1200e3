//! The signed order that describes a rollout, and the trusted public key that hosts verify it against. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use anyhow::{Context as _, anyhow, ensure};
use jiff::{SignedDuration, Timestamp};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Precedes the signed text, so that a signature is valid for nothing but an order of this format.
const SIGNATURE_CONTEXT: &str = "coxswain fleet order v1\n";
const MAX_CLUSTER_ID: usize = 64;

/// The cluster ID and Ed25519 public key that a host trusts, written as `CLUSTER:KEY`. It is not secret.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct TrustAnchor {
    cluster: String,
    key: [u8; 32],
}

impl TrustAnchor {
    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }
}

impl std::str::FromStr for TrustAnchor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "a fleet pin must have the form CLUSTER:KEY, as `kubeadm fleet init` prints it";
        let ((cluster, digits), mut key) = (text.split_once(':').ok_or(FORM)?, [0; 32]);
        let is_id = (1..=MAX_CLUSTER_ID).contains(&cluster.len())
            && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        hex::decode_to_slice(digits, &mut key).ok().filter(|()| is_id).ok_or(FORM)?;
        Ok(Self { cluster: cluster.to_owned(), key })
    }
}

impl fmt::Display for TrustAnchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.cluster, hex::encode(self.key))
    }
}

impl TryFrom<String> for TrustAnchor {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<TrustAnchor> for String {
    fn from(pin: TrustAnchor) -> Self {
        pin.to_string()
    }
}

/// The private key. Its file holds the Ed25519 seed in hexadecimal.
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let pair = hex::decode(text.trim()).ok().and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed).ok());
        pair.map(Self).context("a fleet key must consist of 64 hexadecimal digits")
    }

    pub fn trust_anchor(&self, cluster: &str) -> anyhow::Result<TrustAnchor> {
        format!("{cluster}:{}", hex::encode(self.0.public_key())).parse().map_err(anyhow::Error::msg)
    }

    /// Returns a constant that only the key's holder can compute.
    pub fn salt(&self) -> String {
        hex::encode(self.0.sign(b"coxswain fleet salt v1"))
    }

    pub fn sign(&self, order: &Order) -> Signed {
        let text = json!(order).to_string();
        Signed { signature: hex::encode(self.0.sign(format!("{SIGNATURE_CONTEXT}{text}").as_bytes())), text }
    }
}

/// An order that has not been verified.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Signed {
    pub text: String,
    pub signature: String,
}

impl Signed {
    /// Returns the order if the pinned key signed it for the pinned cluster, and it is not older than `last_sequence`.
    pub fn verify(&self, pin: &TrustAnchor, last_sequence: u64) -> anyhow::Result<Order> {
        let signature = hex::decode(&self.signature).unwrap_or_default();
        UnparsedPublicKey::new(&ED25519, pin.key)
            .verify(format!("{SIGNATURE_CONTEXT}{}", self.text).as_bytes(), &signature)
            .map_err(|_| anyhow!("it is not signed by the pinned key"))?;
        let order: Order = serde_json::from_str(&self.text).context("this release does not support it")?;
        ensure!(order.cluster == pin.cluster, "it is for another cluster");
        ensure!(order.sequence >= last_sequence, "it is older than order {last_sequence}");
        Ok(order)
    }
}

/// A host refuses an order with a field that it does not know, because the field could restrict the order.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Order {
    pub cluster: String,
    pub sequence: u64,
    /// No host starts its step after this time.
    pub expires: Timestamp,
    pub action: RolloutAction,
    /// The hosts that take part, by the names of their Nodes.
    pub hosts: BTreeMap<String, TargetHost>,
    /// How many workers may run their step at once.
    pub batch_size: usize,
    /// How long the rollout waits for a host that is not Ready after it got its turn.
    pub host_timeout: SignedDuration,
    /// How long a drain may take. Hosts are not drained without it.
    pub drain_timeout: Option<SignedDuration>,
}

impl Order {
    /// Returns the entry for a host. A host that opted in again has another ID, so no earlier order applies to it.
    pub fn target_host(&self, node: &str, id: &str) -> Option<&TargetHost> {
        self.hosts.get(node).filter(|member| member.id == id)
    }

    pub(crate) fn packages(&self) -> &[Package] {
        match &self.action {
            RolloutAction::Apply(change) => &change.packages,
            _ => &[],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TargetHost {
    /// The random ID that the host chose when it opted in.
    pub id: String,
    /// The address at which a control-plane node serves packages. Workers have none.
    pub control_plane: Option<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum RolloutAction {
    Apply(ReleaseChange),
    /// Undoes the change with this [`ReleaseChange::id`] on the hosts where it was the last one.
    Rollback {
        change: String,
    },
    /// Moves each host towards a Kubernetes version, such as `1.37`, as far as the other hosts allow.
    Move {
        to: String,
    },
    /// Reboots each host, or only those whose operating system asks for it.
    #[serde(rename_all = "camelCase")]
    Reboot {
        if_required: bool,
    },
    /// Stops the rollout by replacing earlier orders, and changes no host.
    Cancel,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReleaseChange {
    /// The version of the packages. Without one, each host keeps its version.
    pub version: Option<String>,
    pub packages: Vec<Package>,
    /// The file for `kubeadm upgrade apply --config`. Without one, each host keeps its settings.
    pub config: Option<String>,
    /// The digest of the files that the configuration's flags name. See [`crate::named_files`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
}

impl ReleaseChange {
    /// Returns an ID that stays the same if a stopped rollout is ordered again, so one rollback undoes it on all hosts.
    pub fn id(&self) -> String {
        let text = json!([self.version, self.config]).to_string() + self.files.as_deref().unwrap_or_default();
        hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Package {
    pub format: PackageFormat,
    pub architecture: String,
    pub sha256: String,
    pub size: u64,
}

/// How Coxswain is installed on a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PackageFormat {
    #[default]
    Tarball,
    Deb,
    Rpm,
}

impl fmt::Display for PackageFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tarball => "tarball",
            Self::Deb => ".deb",
            Self::Rpm => ".rpm",
        })
    }
}

#[cfg(test)]
pub mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    pub fn key(seed: u8) -> SigningKey {
        SigningKey::parse(&hex::encode([seed; 32])).expect("a seed")
    }

    pub fn order() -> Order {
        Order {
            cluster: "c".into(),
            sequence: 7,
            expires: Timestamp::MAX,
            action: RolloutAction::Apply(ReleaseChange { config: Some("a: b".into()), ..ReleaseChange::default() }),
            hosts: [("a".to_owned(), TargetHost { id: "1".into(), control_plane: None })].into(),
            batch_size: 1,
            host_timeout: SignedDuration::from_mins(10),
            drain_timeout: None,
        }
    }

    #[test]
    fn an_order_needs_the_pinned_key_the_pinned_cluster_and_a_current_sequence() -> anyhow::Result<()> {
        let signed = key(1).sign(&order());
        assert_eq!(signed.verify(&key(1).trust_anchor("c")?, 7)?, order());
        for (seed, cluster, last, expected) in [(2, "c", 0, "not signed"), (1, "d", 0, "another"), (1, "c", 8, "older")]
        {
            let error = signed.verify(&key(seed).trust_anchor(cluster)?, last).expect_err("refused");
            assert!(error.to_string().contains(expected), "{error}");
        }
        Ok(())
    }

    #[test]
    fn an_order_does_not_apply_to_a_host_that_opted_in_later() {
        assert!(order().target_host("a", "1").is_some());
        assert!(order().target_host("a", "2").is_none() && order().target_host("b", "1").is_none());
    }

    #[test]
    fn a_signed_order_with_an_unknown_field_is_refused() -> anyhow::Result<()> {
        let mut newer = json!(order());
        newer["notBefore"] = 1.into();
        let text = newer.to_string();
        let signature = hex::encode(key(1).0.sign(format!("{SIGNATURE_CONTEXT}{text}").as_bytes()));
        let error = Signed { text, signature }.verify(&key(1).trust_anchor("c")?, 0).expect_err("refused");
        assert!(error.to_string().contains("does not support"), "{error}");
        Ok(())
    }

    /// Replaces, inserts or removes one character.
    fn mutated(text: &str, rng: &mut StdRng) -> String {
        let mut chars = Vec::from_iter(text.chars());
        let at = rng.random_range(0..chars.len());
        let other = ['0', '7', 'f', ':', ' ', ';', '"', 'é'][rng.random_range(0..8)];
        match rng.random_range(0..3) {
            0 => chars[at] = other,
            1 => chars.insert(at, other),
            _ => drop(chars.remove(at)),
        }
        String::from_iter(chars)
    }

    #[test]
    fn no_change_to_the_text_or_the_signature_is_accepted() -> anyhow::Result<()> {
        let (signed, pin, mut rng) = (key(1).sign(&order()), key(1).trust_anchor("c")?, StdRng::seed_from_u64(1));
        for _ in 0..200 {
            let mut forged = signed.clone();
            let part = if rng.random() { &mut forged.text } else { &mut forged.signature };
            *part = mutated(part, &mut rng);
            assert_eq!(forged.verify(&pin, 0).is_ok(), forged == signed, "{forged:?}");
        }
        Ok(())
    }

    #[test]
    fn a_pin_that_parses_prints_the_same_and_is_one_shell_word() -> anyhow::Result<()> {
        let (valid, mut rng) = (key(1).trust_anchor("0a-1b")?.to_string(), StdRng::seed_from_u64(2));
        let texts = (0..2000).map(|_| mutated(&valid, &mut rng));
        let parsed = Vec::from_iter(texts.filter_map(|text| Some((text.parse::<TrustAnchor>().ok()?, text))));
        assert!((1..1000).contains(&parsed.len()));
        for (pin, text) in parsed {
            assert!(pin.to_string() == text && !text.contains([' ', ';', '"', 'é']), "{text}");
        }
        Ok(())
    }
}
