//! A JWT issuer, whose keys are fetched through OIDC discovery. They are fetched for its first token, for a token with
//! an unknown key, and when they are an hour old.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use apiserver_model::egress::{Dialer, Egress, Network};
use apiserver_model::metrics::sha256;
use apiserver_model::user::User;
use apiserver_model::webhook::RemoteClient;
use arc_swap::ArcSwap;
use base64::Engine as _;
use jiff::Timestamp;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::mapping::{self, Mapping};

const TIMEOUT: Duration = Duration::from_secs(10);
const KEYS_TTL: Duration = Duration::from_secs(3600);
/// The minimum interval between fetches, because any client can send made-up key IDs.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// The leeway for a token that is not valid yet, as in upstream.
const LEEWAY_SECONDS: u64 = 300;
/// Only asymmetric algorithms: with HMAC, the public key would serve as the secret.
const ALGORITHMS: [&str; 8] = ["RS256", "RS384", "RS512", "ES256", "ES384", "PS256", "PS384", "PS512"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JwtAuthenticator {
    issuer: IssuerConfig,
    #[serde(default)]
    claim_validation_rules: Vec<mapping::Rule>,
    claim_mappings: mapping::Claims,
    #[serde(default)]
    user_validation_rules: Vec<mapping::Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct IssuerConfig {
    url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: Option<String>,
    #[serde(default)]
    certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: Option<String>,
    egress_selector_type: Option<String>,
}

pub struct Issuer {
    pub url: String,
    audiences: Vec<String>,
    algorithms: Vec<Algorithm>,
    mapping: Mapping,
    source: Arc<KeySource>,
}

/// An issuer's key endpoint, and the keys fetched from it.
struct KeySource {
    issuer: String,
    discovery: String,
    remote: RemoteClient,
    keys: ArcSwap<Keys>,
    /// When the keys were last requested.
    last_requested: Arc<tokio::sync::Mutex<Option<Instant>>>,
    last_fetches: Mutex<LastKeyFetches>,
    /// The CA and the egress selector.
    route: (String, Option<String>),
    /// Whether these settings were in the initial configuration, or have worked since.
    is_accepted: AtomicBool,
}

/// The key sources of configurations that were read before.
#[derive(Default)]
pub struct KeySources(Mutex<Vec<Weak<KeySource>>>);

impl KeySources {
    /// Lets unchanged issuers keep their keys, so that an outage of one neither blocks a reload nor locks its users out.
    pub fn reuse_unchanged(&self, issuers: &[Issuer], is_initial: bool) {
        let mut all = self.0.lock();
        all.retain(|source| source.strong_count() > 0);
        for Issuer { source: new, .. } in issuers {
            let is_same = |old: &Arc<KeySource>| {
                (&old.issuer, &old.discovery, &old.route) == (&new.issuer, &new.discovery, &new.route)
                    && old.is_accepted.load(Ordering::Relaxed)
            };
            let old = all.iter().rev().filter_map(Weak::upgrade).find(is_same);
            new.is_accepted.store(is_initial || old.is_some(), Ordering::Relaxed);
            if let Some(old) = old {
                new.keys.store(old.keys.load_full());
                *new.last_fetches.lock() = old.last_fetches.lock().clone();
            }
            all.push(Arc::downgrade(new));
        }
    }
}

#[derive(Clone, Default)]
pub struct LastKeyFetches {
    /// The time of the last success, and the hash of that key set.
    pub success: Option<(Timestamp, String)>,
    pub failure: Option<Timestamp>,
}

#[derive(Default)]
struct Keys {
    all: Vec<(Option<String>, DecodingKey)>,
    fetched: Option<Instant>,
}

/// Returns the `iss` claim of a token, without verifying it.
pub fn unverified_issuer(token: &str) -> Option<String> {
    let claims = base64::prelude::BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice::<Value>(&claims).ok()?["iss"].as_str().map(str::to_owned)
}

impl Issuer {
    /// An empty `algorithms` accepts all supported ones. `own` are the issuers of ServiceAccount tokens.
    pub fn new(
        given: JwtAuthenticator,
        algorithms: &[String],
        own: &[String],
        egress: &Egress,
    ) -> anyhow::Result<Self> {
        let IssuerConfig {
            url,
            discovery_url,
            certificate_authority,
            audiences,
            audience_match_policy,
            egress_selector_type,
        } = given.issuer;
        let discovery =
            discovery_url.unwrap_or_else(|| format!("{}/.well-known/openid-configuration", url.trim_end_matches('/')));
        ensure!(url.starts_with("https://") && discovery.starts_with("https://"), "issuer: URL scheme must be https");
        ensure!(!own.contains(&url), "issuer.url: {url} must differ from every --service-account-issuer");
        ensure!(!audiences.is_empty(), "issuer.audiences: at least one is required");
        let policy = audience_match_policy.unwrap_or_default();
        ensure!(
            policy == "MatchAny" || policy.is_empty() && audiences.len() == 1,
            "issuer.audienceMatchPolicy must be MatchAny"
        );
        ensure!(
            algorithms.iter().all(|name| ALGORITHMS.contains(&&**name)),
            "signing algorithms must be among {ALGORITHMS:?}"
        );
        let taken =
            ALGORITHMS.iter().filter(|name| algorithms.is_empty() || algorithms.iter().any(|given| given == *name));
        let dialer =
            dialer(egress_selector_type.as_deref().unwrap_or_default(), egress).context("issuer.egressSelectorType")?;
        let remote =
            RemoteClient::with_cas(&certificate_authority, TIMEOUT, &dialer).context("issuer.certificateAuthority")?;
        let source = KeySource {
            issuer: url.clone(),
            discovery,
            remote,
            keys: ArcSwap::default(),
            last_requested: Arc::default(),
            last_fetches: Mutex::default(),
            route: (certificate_authority, egress_selector_type),
            is_accepted: AtomicBool::new(false),
        };
        Ok(Self {
            url,
            source: source.into(),
            audiences,
            algorithms: taken.filter_map(|name| name.parse().ok()).collect(),
            mapping: Mapping::new(given.claim_validation_rules, given.claim_mappings, given.user_validation_rules)?,
        })
    }

    pub fn last_fetches(&self) -> LastKeyFetches {
        self.source.last_fetches.lock().clone()
    }

    /// Fetches the keys. Fails if the issuer is new or changed and cannot be reached.
    pub async fn check(&self) -> Result<(), String> {
        match self.source.fetch().await {
            Ok(keys) => {
                self.source.keys.store(keys.into());
                self.source.is_accepted.store(true, Ordering::Relaxed);
                Ok(())
            }
            Err(_) if self.source.is_accepted.load(Ordering::Relaxed) => Ok(()),
            Err(error) => Err(format!("issuer {}: {error}", self.url)),
        }
    }

    pub async fn user(&self, token: &str) -> Result<User, String> {
        let claims = self.verified_claims(token).await.map_err(|why| format!("oidc: verify token: {why}"))?;
        self.mapping.user(&claims).map_err(|why| format!("oidc: {why}"))
    }

    async fn verified_claims(&self, token: &str) -> Result<Value, String> {
        let header = jsonwebtoken::decode_header(token).map_err(|error| error.to_string())?;
        if !self.algorithms.contains(&header.alg) {
            return Err(format!("signing algorithm {:?} is not allowed", header.alg));
        }
        // No critical extension is supported (RFC 7515, section 4.1.11).
        if header.crit.is_some() {
            return Err("the JWT header \"crit\" is not supported".to_owned());
        }
        if self.source.keys.load().fetched.is_some_and(|at| at.elapsed() > KEYS_TTL) {
            self.source.refresh();
        }
        if let Some(verdict) = self.verify_with_cached_keys(token, &header) {
            return verdict;
        }
        // A rotated key may have the ID of an old one, or no ID.
        self.source.refresh();
        drop(self.source.last_requested.lock().await);
        self.verify_with_cached_keys(token, &header).ok_or("signature matches none of the issuer's keys")?
    }

    /// Verifies a token with the cached keys. Returns `None` if none of them has signed it.
    fn verify_with_cached_keys(&self, token: &str, header: &Header) -> Option<Result<Value, String>> {
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.url]);
        validation.set_audience(&self.audiences);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        (validation.validate_nbf, validation.leeway) = (true, LEEWAY_SECONDS);
        // The leeway must apply only to `nbf`. This setting cancels it for `exp`, so that expired tokens are rejected.
        validation.reject_tokens_expiring_in_less_than = LEEWAY_SECONDS;
        let keys = self.source.keys.load_full();
        for (_, key) in keys.all.iter().filter(|(id, _)| header.kid.is_none() || *id == header.kid) {
            match jsonwebtoken::decode::<Value>(token, key, &validation) {
                Ok(data) if has_expired(&data.claims, Timestamp::now()) => return Some(Err("token is expired".into())),
                Ok(data) => return Some(Ok(data.claims)),
                Err(error) if is_claims_error(error.kind()) => return Some(Err(error.to_string())),
                Err(_) => {}
            }
        }
        None
    }
}

/// `jsonwebtoken` compares whole seconds, and so accepts a token during the second in which it expires.
fn has_expired(claims: &Value, now: Timestamp) -> bool {
    claims["exp"].as_f64().is_none_or(|end| end <= now.as_duration().as_secs_f64())
}

fn dialer(selector: &str, egress: &Egress) -> anyhow::Result<Dialer> {
    let network = match selector {
        "" => return Ok(Dialer::default()),
        "controlplane" => Network::ControlPlane,
        "cluster" => Network::Cluster,
        _ => bail!("must be controlplane or cluster"),
    };
    egress.configured_dialer(network).with_context(|| format!("{selector} is not in --egress-selector-config-file"))
}

/// Returns whether the error is about the claims, which are checked only after the signature has been verified.
fn is_claims_error(fault: &ErrorKind) -> bool {
    matches!(
        fault,
        ErrorKind::ExpiredSignature
            | ErrorKind::ImmatureSignature
            | ErrorKind::InvalidAudience
            | ErrorKind::InvalidClaimFormat(_)
            | ErrorKind::MissingRequiredClaim(_)
    )
}

impl KeySource {
    /// Fetches the keys while holding `last_requested`. It runs in its own task, because the triggering request may be cancelled
    /// while others wait. If the fetch fails, the previous keys are kept.
    fn refresh(self: &Arc<Self>) {
        let free = self.last_requested.clone().try_lock_owned().ok();
        let Some(mut last_requested) =
            free.filter(|last_requested| last_requested.is_none_or(|at| at.elapsed() > MIN_FETCH_INTERVAL))
        else {
            return;
        };
        let this = self.clone();
        tokio::spawn(async move {
            match this.fetch().await {
                Ok(keys) => this.keys.store(keys.into()),
                Err(error) => {
                    this.last_fetches.lock().failure = Some(Timestamp::now());
                    tracing::warn!(issuer = this.issuer, error, "failed to fetch signing keys (JWKS) of OIDC issuer")
                }
            }
            *last_requested = Some(Instant::now());
        });
    }

    async fn fetch(&self) -> Result<Keys, String> {
        let found = self.remote.get(&self.discovery).await?;
        let place =
            found["jwks_uri"].as_str().filter(|url| url.starts_with("https://") && found["issuer"] == *self.issuer);
        let body = self
            .remote
            .get_bytes(place.ok_or("discovery document has a different issuer or no https jwks_uri")?)
            .await?;
        let set: Value = serde_json::from_slice(&body).unwrap_or_default();
        let signing =
            set["keys"].as_array().ok_or("JWKS has no \"keys\" array")?.iter().filter(|key| key["use"] != "enc");
        let usable = signing.filter_map(|key| Jwk::deserialize(key).ok());
        let all =
            usable.filter_map(|key| Some((key.common.key_id.clone(), DecodingKey::from_jwk(&key).ok()?))).collect();
        self.last_fetches.lock().success = Some((Timestamp::now(), sha256(&body)));
        Ok(Keys { all, fetched: Some(Instant::now()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_egress_selector_must_be_configured() {
        assert_eq!(["", "cluster", "etcd"].map(|name| dialer(name, &Egress::default()).is_ok()), [true, false, false]);
    }

    #[tokio::test]
    async fn keys_are_fetched_also_for_a_client_that_hangs_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        let ca = pki::Authority::create("ca", jiff::Timestamp::now()).expect("made").cert_pem;
        let given = serde_json::json!({
            "issuer": {"url": url, "audiences": ["k8s"], "certificateAuthority": ca},
            "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
        });
        let issuer =
            Issuer::new(serde_json::from_value(given).expect("read"), &[], &[], &Egress::default()).expect("an issuer");
        let token = base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256"}"#) + ".e30.AA";
        assert!(futures::FutureExt::now_or_never(issuer.user(&token)).is_none());
        assert!(issuer.source.last_requested.try_lock().is_err(), "others can wait for it");
        listener.accept().await.expect("the issuer is asked");
    }

    #[test]
    fn a_token_expires_at_the_start_of_its_last_second() {
        let at = |time| has_expired(&serde_json::json!({"exp": 9}), Timestamp::from_millisecond(time).expect("a time"));
        assert_eq!([8_999, 9_000, 9_500].map(at), [false, true, true]);
    }

    #[tokio::test]
    async fn only_a_new_or_changed_issuer_must_be_reachable_for_a_reload() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let [ca, other] = ["a", "b"].map(|name| pki::Authority::create(name, Timestamp::now()).expect("made").cert_pem);
        let earlier = KeySources::default();
        let read = |ca: &str, is_initial| {
            let given = serde_json::json!({
                "issuer": {"url": url, "audiences": ["k8s"], "certificateAuthority": ca},
                "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
            });
            let issuer = Issuer::new(serde_json::from_value(given).expect("read"), &[], &[], &Egress::default());
            let issuer = issuer.expect("an issuer");
            earlier.reuse_unchanged(std::slice::from_ref(&issuer), is_initial);
            issuer
        };
        let [_initial, same, _waiting, changed] =
            [read(&ca, true), read(&ca, false), read(&other, false), read(&other, false)];
        assert!(same.check().await.is_ok() && changed.check().await.is_err());
    }
}
