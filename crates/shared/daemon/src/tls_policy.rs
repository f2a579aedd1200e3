//! Selects TLS versions and cipher suites by the names that Go uses.

use std::sync::Arc;

use anyhow::Context as _;
use rustls::crypto::CryptoProvider;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

use crate::crypto::PROVIDER;

/// Names and versions, oldest first.
const VERSIONS: [(&str, &SupportedProtocolVersion); 2] = [("TLS1.2", &version::TLS12), ("TLS1.3", &version::TLS13)];
/// Go also accepts the ChaCha20 suites of TLS 1.2 by a name that ends here, without `_SHA256`.
const CHACHA_ALIAS_SUFFIX: &str = "_CHACHA20_POLY1305";

/// Insecure suites that Go has and rustls lacks. They are ignored if the list also names a supported suite, as many do.
const INSECURE_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// The values of `--tls-min-version` and `tlsMinVersion`.
pub const MIN_VERSIONS: [&str; 2] = ["VersionTLS12", "VersionTLS13"];

#[derive(Debug, Clone)]
pub struct Policy {
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    pub(crate) provider: Arc<CryptoProvider>,
}

impl Default for Policy {
    fn default() -> Self {
        Self { versions: VERSIONS.map(|(_, version)| version).to_vec(), provider: Arc::new(PROVIDER.clone()) }
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    #[error("unexpected TLS version {0:?}, use TLS1.2 or TLS1.3")]
    Version(String),
    #[error("the minimum TLS version is above the maximum")]
    Order,
    #[error("unexpected TLS cipher suite {name:?}, supported suites: {known}")]
    Suite { name: String, known: String },
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    NoEffect,
    #[error("the maximum TLS version is TLS1.2, but no TLS 1.2 cipher suite is listed")]
    NoSuiteLeft,
}

impl Policy {
    /// Builds the policy of a Kubernetes daemon from one of [`MIN_VERSIONS`], or an empty text for the default.
    /// With TLS 1.3 alone, `suites` has no effect.
    pub fn from_kubernetes_flags(min_version: &str, suites: &[String]) -> Result<Self, Error> {
        match min_version {
            "VersionTLS13" => Self::new("TLS1.3", "", []),
            "" | "VersionTLS12" => Self::new("", "", suites.iter().map(String::as_str)),
            other => Err(Error::Version(other.to_owned())),
        }
    }

    /// Allows only these key exchange groups, given by IANA number. An empty list allows all.
    pub fn with_curves(mut self, curves: &[i32]) -> anyhow::Result<Self> {
        if curves.is_empty() {
            return Ok(self);
        }
        let groups = &mut Arc::make_mut(&mut self.provider).kx_groups;
        groups.retain(|group| curves.contains(&u16::from(group.name()).into()));
        anyhow::ensure!(!groups.is_empty(), "list at least one of 23 (P-256), 24 (P-384) and 29 (X25519)");
        Ok(self)
    }

    /// An empty version sets no bound. `suites` selects the TLS 1.2 suites, and an empty list allows all. As in Go, the
    /// TLS 1.3 suites are always enabled.
    pub fn new<'a>(min: &str, max: &str, suites: impl IntoIterator<Item = &'a str>) -> Result<Self, Error> {
        let last = VERSIONS.len() - 1;
        let (min, max) = (version_index(min)?.unwrap_or(0), version_index(max)?.unwrap_or(last));
        if min > max {
            return Err(Error::Order);
        }
        let mut policy =
            Self { versions: VERSIONS[min..=max].iter().map(|(_, version)| *version).collect(), ..Self::default() };
        let named: Vec<&str> = suites.into_iter().collect();
        if named.is_empty() {
            return Ok(policy);
        }
        if min == last {
            return Err(Error::NoEffect);
        }
        let chosen = select_suites(&policy.provider.cipher_suites, &named)?;
        if max < last && !chosen.iter().any(is_configurable) {
            return Err(Error::NoSuiteLeft);
        }
        policy.provider = Arc::new(CryptoProvider { cipher_suites: chosen, ..(*policy.provider).clone() });
        Ok(policy)
    }
}

/// The flags of Kubernetes' daemons.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "tls-policy")]
pub struct Args {
    /// Minimum TLS version to accept
    #[arg(long, default_value = "VersionTLS12", value_parser = MIN_VERSIONS)]
    tls_min_version: String,
    /// Comma-separated TLS 1.2 cipher suites to allow, using Go's names. Insecure suites are never enabled
    #[arg(long, value_delimiter = ',')]
    tls_cipher_suites: Vec<String>,
    /// Comma-separated key exchange groups to allow: 23 (P-256), 24 (P-384), 29 (X25519). Others are never enabled
    #[arg(long, value_delimiter = ',')]
    tls_curve_preferences: Vec<i32>,
}

impl Args {
    pub fn policy(&self) -> anyhow::Result<Policy> {
        Policy::from_kubernetes_flags(&self.tls_min_version, &self.tls_cipher_suites)
            .context("invalid --tls-cipher-suites")?
            .with_curves(&self.tls_curve_preferences)
            .context("invalid --tls-curve-preferences")
    }
}

fn version_index(name: &str) -> Result<Option<usize>, Error> {
    if name.is_empty() {
        return Ok(None);
    }
    let found = VERSIONS.iter().position(|(known, _)| *known == name);
    found.map(Some).ok_or_else(|| Error::Version(name.to_owned()))
}

fn select_suites(known: &[SupportedCipherSuite], named: &[&str]) -> Result<Vec<SupportedCipherSuite>, Error> {
    let supported = |name: &str| known.iter().any(|suite| has_name(suite, name));
    let some = named.iter().any(|name| supported(name));
    for name in named {
        let is_ignored = some && INSECURE_SUITES.contains(name);
        if !supported(name) && !is_ignored {
            let known = known.iter().map(go_name).collect::<Vec<_>>().join(", ");
            return Err(Error::Suite { name: (*name).to_owned(), known });
        }
    }
    let chosen =
        |suite: &&SupportedCipherSuite| !is_configurable(suite) || named.iter().any(|name| has_name(suite, name));
    Ok(known.iter().filter(chosen).copied().collect())
}

/// Returns whether a suite can be disabled, which those of TLS 1.3 cannot.
fn is_configurable(suite: &SupportedCipherSuite) -> bool {
    suite.tls13().is_none()
}

fn go_name(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.replacen("TLS13_", "TLS_", 1)
}

fn has_name(suite: &SupportedCipherSuite, name: &str) -> bool {
    let full = go_name(suite);
    full == name || (name.ends_with(CHACHA_ALIAS_SUFFIX) && full.strip_suffix("_SHA256") == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(policy: &Policy) -> Vec<String> {
        policy.provider.cipher_suites.iter().filter(|suite| is_configurable(suite)).map(go_name).collect()
    }

    #[test]
    fn versions_and_suites_are_those_that_are_named() {
        let all = Policy::default();
        assert_eq!((all.versions.len(), names(&all).len()), (2, 6));
        let newest = Policy::new("TLS1.3", "", []).expect("known");
        assert_eq!(newest.versions, [&version::TLS13]);
        let two = ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"];
        let two = Policy::new("TLS1.2", "TLS1.2", two).expect("known");
        assert_eq!(two.versions, [&version::TLS12]);
        let expected = ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"];
        assert_eq!(names(&two), expected);
        assert!(two.provider.cipher_suites.iter().any(|suite| suite.tls13().is_some()), "those of TLS 1.3 stay");
    }

    #[test]
    fn what_cannot_be_is_refused() {
        let refused = |min, max, suites: &[&str]| Policy::new(min, max, suites.iter().copied()).expect_err("refused");
        assert_eq!(refused("TLS1.1", "", &[]), Error::Version("TLS1.1".to_owned()));
        assert_eq!(refused("TLS1.3", "TLS1.2", &[]), Error::Order);
        assert_eq!(refused("TLS1.3", "", &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]), Error::NoEffect);
        assert_eq!(refused("", "TLS1.2", &["TLS_AES_128_GCM_SHA256"]), Error::NoSuiteLeft);
        let beside = ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA"];
        assert_eq!(names(&Policy::new("", "", beside).expect("one is spoken")), beside[..1]);
        let old = refused("", "", &["TLS_RSA_WITH_AES_128_CBC_SHA"]).to_string();
        assert!(old.starts_with("unexpected TLS cipher suite \"TLS_RSA_WITH_AES_128_CBC_SHA\""), "{old}");
        assert!(old.contains("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"), "{old}");
    }

    #[test]
    fn only_listed_curves_are_offered() {
        let policy = Policy::default().with_curves(&[4588, 24]).expect("P-384 is supported");
        assert_eq!(Vec::from_iter(policy.provider.kx_groups.iter().map(|group| u16::from(group.name()))), [24]);
        assert!(Policy::default().with_curves(&[4588]).is_err());
    }
}
