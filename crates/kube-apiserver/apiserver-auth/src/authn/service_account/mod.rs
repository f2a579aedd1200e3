//! Signs and verifies ServiceAccount tokens. No other module signs them. Each use is checked against the cache, so a
//! token becomes invalid when the ServiceAccount, pod, Secret or node that it is bound to is deleted.

mod audit;
mod external;
mod flags;
mod keys;
mod reload;
mod signer_client;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use anyhow::Context as _;
use apiserver_model::user::{User, service_account_groups};
use apiserver_storage::cache::{Cache, Caches, Entry};
use arc_swap::ArcSwap;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use daemon::metrics::Metrics;
use futures::FutureExt as _;
use jiff::Timestamp;
use jsonwebtoken::errors::ErrorKind;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use self::external::ExternalSigner;
use self::keys::{SigningKey, VerifyingKey};
use super::{issuer, legacy_token};

pub use self::flags::Flags;

pub(super) const PREFIX: &str = "system:serviceaccount:";
/// The allowed clock skew.
const LEEWAY_SECONDS: u64 = 60;
/// The most cached verified tokens. The cache is cleared when it exceeds this.
const MAX_CACHED_TOKENS: usize = 4096;
/// This size limit is above that of any token that we or upstream issue.
pub(super) const MAX_TOKEN_BYTES: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to sign ServiceAccount token")]
    Sign(#[source] jsonwebtoken::errors::Error),
    #[error("the token is not valid: {0}")]
    Token(#[source] jsonwebtoken::errors::Error),
    #[error("the token is not a ServiceAccount token of this cluster")]
    Foreign,
    #[error("service account token has expired")]
    Expired,
    #[error("service account token is not valid yet")]
    Early,
    #[error("service account token is issued in the future")]
    Postdated,
    #[error("service account token has been invalidated")]
    Invalidated,
    #[error("token audiences [{}] is invalid for the target audiences [{}]", quoted(.given), quoted(.wanted))]
    Audience { given: Vec<String>, wanted: Vec<String> },
    #[error("{0} has been deleted")]
    Gone(String),
    #[error("the token does not match the server's copy")]
    Replaced,
    /// An external issuer or the webhook has rejected the token.
    #[error("{0}")]
    Refused(String),
    #[error(
        "the token in secret {secret} has been marked invalid. Use tokens from the TokenRequest API or manually created \
         secret-based tokens, or remove the 'kubernetes.io/legacy-token-invalid-since' label from the secret to \
         temporarily allow use of this token"
    )]
    Withdrawn { secret: String },
}

pub struct Tokens {
    issuers: Vec<String>,
    audiences: Vec<String>,
    keys: Arc<ArcSwap<KeySet>>,
    signer: Signer,
    caches: Arc<Caches>,
    stale: Counter,
    legacy_uses: legacy_token::PendingTokenUses,
}

enum Signer {
    Local(Arc<ArcSwap<SigningKey>>),
    External(ExternalSigner),
}

/// The public keys and the tokens verified with them. Replacing both together revokes the tokens of a removed key.
struct KeySet {
    verifying: Vec<VerifyingKey>,
    verified: VerifiedTokens<Claims>,
    verified_legacy: VerifiedTokens<legacy_token::Claims>,
}

impl KeySet {
    fn new(verifying: Vec<VerifyingKey>) -> Self {
        Self { verifying, verified: VerifiedTokens::new(), verified_legacy: VerifiedTokens::new() }
    }

    fn published(&self) -> impl Iterator<Item = &VerifyingKey> {
        self.verifying.iter().filter(|key| key.is_published)
    }

    /// Checks the signature, the issuer and the validity period. `C` decides which other claims are required.
    fn verify<C: DeserializeOwned>(&self, token: &str, issuers: &[String]) -> Result<C, Error> {
        let header = Header::of(token).filter(|header| header.crit.is_none()).ok_or(Error::Foreign)?;
        let is_named = |key: &&VerifyingKey| {
            key.key.algorithm() == header.alg && header.kid.as_ref().is_none_or(|kid| *kid == key.kid)
        };
        let mut keys = self.verifying.iter().filter(is_named).peekable();
        keys.peek().ok_or(Error::Foreign)?;
        let payload = keys.find_map(|key| key.key.verify(token));
        let payload = payload.ok_or_else(|| Error::Token(ErrorKind::InvalidSignature.into()))?;
        let malformed = |error: serde_json::Error| Error::Token(error.into());
        let registered: RegisteredClaims = serde_json::from_slice(&payload).map_err(malformed)?;
        let (now, leeway) = (Timestamp::now().as_second(), LEEWAY_SECONDS.cast_signed());
        if registered.exp.is_some_and(|end| end < now - leeway) {
            return Err(Error::Expired);
        }
        if registered.nbf.is_some_and(|start| start > now + leeway) {
            return Err(Error::Early);
        }
        if !issuers.contains(&registered.iss) {
            return Err(Error::Foreign);
        }
        serde_json::from_slice(&payload).map_err(malformed)
    }
}

/// A token's header. The one in `jsonwebtoken` cannot hold ES512.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

impl Header {
    fn of(token: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(token.split_once('.')?.0).ok()?).ok()
    }
}

#[derive(Deserialize)]
struct RegisteredClaims {
    iss: String,
    exp: Option<i64>,
    nbf: Option<i64>,
}

/// Caches the claims of tokens with verified signatures. Verification costs more than most requests, and clients reuse
/// their tokens.
struct VerifiedTokens<C>(Mutex<HashMap<[u8; 32], C>>);

impl<C: Clone> VerifiedTokens<C> {
    fn new() -> Self {
        Self(Mutex::new(HashMap::new()))
    }

    fn get_or_verify(&self, token: &str, verify: impl FnOnce() -> Result<C, Error>) -> Result<C, Error> {
        let digest = Sha256::digest(token).into();
        if let Some(claims) = self.0.lock().get(&digest) {
            return Ok(claims.clone());
        }
        let claims = verify()?;
        let mut verified = self.0.lock();
        if verified.len() >= MAX_CACHED_TOKENS {
            verified.clear();
        }
        verified.insert(digest, claims.clone());
        Ok(claims)
    }
}

/// An object that a token is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundObjectRef {
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Private {
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObjectRef>,
    pub serviceaccount: BoundObjectRef,
    /// For a token with an extended lifetime, the requested expiry in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claims {
    #[serde(default)]
    pub aud: Vec<String>,
    pub exp: i64,
    pub iat: i64,
    pub iss: String,
    #[serde(default)]
    pub jti: String,
    #[serde(rename = "kubernetes.io")]
    pub private: Private,
    pub nbf: i64,
    pub sub: String,
}

/// A valid token's user, and those of the requested audiences that it is valid for.
#[derive(Debug)]
pub struct Authenticated {
    pub user: User,
    pub audiences: Vec<String>,
}

impl Tokens {
    /// Loads the key files.
    fn load(flags: &Flags, caches: Arc<Caches>, metrics: &Metrics) -> anyhow::Result<Self> {
        let verifying = keys::load_verifying_keys(&flags.key_files)?;
        let file = flags.signing_key_file.as_deref().context("--service-account-signing-key-file is required")?;
        let signer = Signer::Local(Arc::new(ArcSwap::from_pointee(keys::load_signing_key(file, &verifying)?)));
        Ok(Self::new(flags, signer, Arc::new(ArcSwap::from_pointee(KeySet::new(verifying))), caches, metrics))
    }

    /// Loads the key files and reloads them when they change, or connects to the external signer and lowers
    /// the lifetimes in `flags` to its limit.
    pub async fn connect(flags: &mut Flags, caches: Arc<Caches>, metrics: &Metrics) -> anyhow::Result<Self> {
        let Some(socket) = &flags.signing_endpoint else {
            return Self::load(flags, caches, metrics).inspect(|tokens| tokens.watch_key_files(flags));
        };
        let signer = ExternalSigner::connect(socket, metrics).await;
        let signer = signer.with_context(|| format!("--service-account-signing-endpoint={socket}"))?;
        flags.cap_lifetimes(signer.max_expiration_seconds)?;
        let keys = signer.keys.clone();
        Ok(Self::new(flags, Signer::External(signer), keys, caches, metrics))
    }

    fn watch_key_files(&self, flags: &Flags) {
        if let (Signer::Local(key), Some(file)) = (&self.signer, &flags.signing_key_file) {
            let reloader = reload::Reloader {
                key_files: flags.key_files.clone(),
                signing_key_file: file.clone(),
                verifying: self.keys.clone(),
                signing: Arc::downgrade(key),
            };
            tokio::spawn(reloader.run());
        }
    }

    fn new(flags: &Flags, signer: Signer, keys: Arc<ArcSwap<KeySet>>, caches: Arc<Caches>, metrics: &Metrics) -> Self {
        let audiences = if flags.audiences.is_empty() { &flags.issuers } else { &flags.audiences }.clone();
        let stale = Counter::default();
        let help = "Number of uses of ServiceAccount tokens that are valid only because their expiration was extended";
        metrics.register(|all| all.register("serviceaccount_stale_tokens", help, stale.clone()));
        Self {
            issuers: flags.issuers.clone(),
            audiences,
            keys,
            signer,
            caches,
            stale,
            legacy_uses: legacy_token::PendingTokenUses::default(),
        }
    }

    /// Returns the uses of token Secrets that have not been recorded yet.
    pub fn legacy_uses(&self) -> &legacy_token::PendingTokenUses {
        &self.legacy_uses
    }

    /// Returns the accepted issuers. New tokens use the first.
    pub fn issuers(&self) -> &[String] {
        &self.issuers
    }

    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    pub fn jwks(&self) -> Value {
        json!({"keys": self.keys.load().published().map(|k| k.key.jwk(&k.kid)).collect::<Vec<_>>()})
    }

    pub fn algorithms(&self) -> Vec<String> {
        let mut names: Vec<String> = self.keys.load().published().map(|k| k.key.algorithm().to_owned()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Signs with the local key or the external signer. Returns the token and its ID.
    pub async fn issue(
        &self,
        private: Private,
        audiences: Vec<String>,
        now: Timestamp,
        seconds: i64,
    ) -> Result<(String, String), Error> {
        let claims = self.claims(private, audiences, now, seconds);
        let json = serde_json::to_vec(&claims).map_err(|error| Error::Sign(error.into()))?;
        let token = match &self.signer {
            Signer::Local(key) => {
                let key = key.load();
                let token = key.key.sign(Some(&key.kid), &json);
                token.map_err(|error| Error::Sign(ErrorKind::Signing(error.to_string()).into()))?
            }
            Signer::External(signer) => {
                let token = signer.sign(&json).boxed().await;
                token.map_err(|error| Error::Refused(format!("failed to generate token: {error:#}")))?
            }
        };
        Ok((token, claims.jti))
    }

    fn claims(&self, private: Private, audiences: Vec<String>, now: Timestamp, seconds: i64) -> Claims {
        let issued = now.as_second();
        Claims {
            aud: audiences,
            exp: issued + seconds,
            iat: issued,
            iss: self.issuers[0].clone(),
            jti: uuid::Uuid::new_v4().to_string(),
            nbf: issued,
            sub: format!("{PREFIX}{}:{}", private.namespace, private.serviceaccount.name),
            private,
        }
    }

    /// Returns the current keys, after asking the external signer for an unknown key that one of our tokens names.
    async fn keys_for(&self, token: &str) -> Arc<KeySet> {
        if let Signer::External(signer) = &self.signer
            && issuer::unverified_issuer(token)
                .is_some_and(|name| self.issuers.contains(&name) || name == legacy_token::ISSUER)
            && let Some(kid) = key_id(token)
        {
            signer.fetch_if_unknown(&kid).await;
        }
        self.keys.load_full()
    }

    /// Authenticates a token for any of `audiences`, or for the API server's own if that is empty.
    pub async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Authenticated, Error> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Error::Foreign);
        }
        if legacy_token::has_legacy_issuer(token) {
            return self.authenticate_legacy(token, audiences).await;
        }
        let keys = self.keys_for(token).await;
        let verify = || keys.verify::<Claims>(token, &self.issuers);
        let claims = keys.verified.get_or_verify(token, verify)?;
        if claims.exp.saturating_add(LEEWAY_SECONDS.cast_signed()) < Timestamp::now().as_second() {
            return Err(Error::Expired);
        }
        if claims.iat.saturating_sub(LEEWAY_SECONDS.cast_signed()) > Timestamp::now().as_second() {
            return Err(Error::Postdated);
        }
        if !claims.sub.starts_with(PREFIX) {
            return Err(Error::Foreign);
        }
        let audiences = self.matching_audiences(&claims.aud, audiences)?;
        if self.check_bound_objects(&claims).is_err() {
            // The bound object may be newer than the cache.
            drop(self.caches.wait_until_fresh().await);
            self.check_bound_objects(&claims)?;
        }
        if claims.private.warnafter.is_some_and(|end| end < Timestamp::now().as_second()) {
            self.stale.inc();
        }
        Ok(Authenticated { user: user(&claims), audiences })
    }

    /// Authenticates a token from a Secret, which is valid only for the API server.
    async fn authenticate_legacy(&self, token: &str, audiences: &[String]) -> Result<Authenticated, Error> {
        let keys = self.keys_for(token).await;
        let verify = || keys.verify::<legacy_token::Claims>(token, &[legacy_token::ISSUER.to_owned()]);
        let claims = keys.verified_legacy.get_or_verify(token, verify)?;
        let audiences = self.matching_audiences(&self.audiences, audiences)?;
        if self.check_legacy(&claims, token).is_err() {
            drop(self.caches.wait_until_fresh().await);
            self.check_legacy(&claims, token)?;
        }
        let groups = service_account_groups(&claims.namespace);
        let user = User { name: claims.sub, uid: claims.account_uid, groups, extra: BTreeMap::new() };
        Ok(Authenticated { user, audiences })
    }

    /// Returns the Secret and the ServiceAccount that a legacy token names.
    fn legacy_objects(&self, claims: &legacy_token::Claims) -> (Option<Value>, Option<Value>) {
        let read = |path: &str, name: &str| {
            let entry = self.caches.get(path)?.get(&format!("{}/{name}", claims.namespace))?;
            Some(entry.value())
        };
        (read("secrets", &claims.secret), read("serviceaccounts", &claims.account))
    }

    fn check_legacy(&self, claims: &legacy_token::Claims, token: &str) -> Result<(), Error> {
        let (secret, account) = self.legacy_objects(claims);
        let checked = legacy_token::check(claims, token, secret.as_ref(), account.as_ref());
        if let (Ok(()) | Err(Error::Withdrawn { .. }), Some(secret)) = (&checked, &secret) {
            self.legacy_uses.record(claims, secret, Timestamp::now());
        }
        checked
    }

    /// Returns the token's audiences that are also `wanted`.
    pub(super) fn matching_audiences(&self, given: &[String], wanted: &[String]) -> Result<Vec<String>, Error> {
        let wanted = if wanted.is_empty() { &self.audiences } else { wanted };
        let common = intersection(wanted, given);
        if common.is_empty() {
            return Err(Error::Audience { given: given.to_vec(), wanted: wanted.to_vec() });
        }
        Ok(common)
    }

    /// Checks that every object that the token is bound to still exists, with the same UID.
    fn check_bound_objects(&self, claims: &Claims) -> Result<(), Error> {
        let private = &claims.private;
        let within = |name: &str| format!("{}/{name}", private.namespace);
        self.check_object_exists("serviceaccounts", &within(&private.serviceaccount.name), &private.serviceaccount)?;
        if let Some(pod) = &private.pod {
            self.check_object_exists("pods", &within(&pod.name), pod)?;
        }
        if let Some(secret) = &private.secret {
            self.check_object_exists("secrets", &within(&secret.name), secret)?;
        }
        match &private.node {
            // In a pod's token the node is only informational. It is checked only if the token is bound to the node
            // itself.
            Some(node) if private.pod.is_none() => self.check_object_exists("minions", &node.name, node),
            _ => Ok(()),
        }
    }

    fn check_object_exists(&self, path: &str, key: &str, wanted: &BoundObjectRef) -> Result<(), Error> {
        let cache: Option<&Arc<Cache>> = self.caches.get(path);
        match cache.and_then(|c| c.get(key)) {
            Some(found) if *found.uid == *wanted.uid && !is_past_deletion_grace(&found, Timestamp::now()) => Ok(()),
            _ if path != "serviceaccounts" => Err(Error::Invalidated),
            _ => Err(Error::Gone(format!("{path} {key} ({})", wanted.uid))),
        }
    }
}

/// Returns the items of `wanted` that are in `given`, keeping their order and repeats.
fn intersection(wanted: &[String], given: &[String]) -> Vec<String> {
    let given: BTreeSet<&str> = given.iter().map(String::as_str).collect();
    wanted.iter().filter(|one| given.contains(one.as_str())).cloned().collect()
}

fn key_id(token: &str) -> Option<String> {
    Header::of(token)?.kid
}

fn quoted(all: &[String]) -> String {
    Vec::from_iter(all.iter().map(|one| format!("{one:?}"))).join(" ")
}

/// Returns whether the object was deleted more than a minute ago, and remains only because of finalizers.
fn is_past_deletion_grace(entry: &Entry, now: Timestamp) -> bool {
    const GRACE_SECONDS: i64 = 60;
    let deleted =
        entry.body_contains("deletionTimestamp").then(|| api::meta::deletion_timestamp(&entry.outline())).flatten();
    deleted.is_some_and(|deleted| now.duration_since(deleted).as_secs() > GRACE_SECONDS)
}

fn user(claims: &Claims) -> User {
    let private = &claims.private;
    let namespace = &private.namespace;
    let mut extra = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        if !value.is_empty() {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        }
    };
    if !claims.jti.is_empty() {
        add("credential-id", &format!("JTI={}", claims.jti));
    }
    for (kind, bound) in [("pod", &private.pod), ("node", &private.node)] {
        if let Some(bound) = bound {
            add(&format!("{kind}-name"), &bound.name);
            add(&format!("{kind}-uid"), &bound.uid);
        }
    }
    User {
        name: claims.sub.clone(),
        uid: private.serviceaccount.uid.clone(),
        groups: service_account_groups(namespace),
        extra,
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::{catalog, object};

    use super::*;

    #[test]
    fn a_signature_is_verified_once_and_a_refusal_is_not_kept() {
        let verified = VerifiedTokens::new();
        assert!(verified.get_or_verify("a", || Err(Error::Foreign)).is_err());
        assert_eq!(verified.get_or_verify("a", || Ok(1)).expect("verified"), 1);
        assert_eq!(verified.get_or_verify("a", || unreachable!("it is known")).expect("known"), 1);
        assert_eq!(verified.get_or_verify("b", || Ok(2)).expect("verified"), 2);
    }

    #[test]
    fn a_finalizer_keeps_no_token_alive() {
        let kind = catalog::Catalog::builtin().find("", "v1", "secrets").cloned().expect("built in");
        let stored = br#"{"metadata": {"deletionTimestamp": "1970-01-01T00:00:00Z"}}"#;
        let (entry, _) = Entry::decode(&kind, object::EventType::Added, "a/b", stored, 1).expect("JSON");
        assert_eq!(
            [59, 61].map(|second| is_past_deletion_grace(&entry, Timestamp::from_second(second).expect("a time"))),
            [false, true]
        );
    }

    #[test]
    fn long_audience_lists_intersect_in_the_requested_order() {
        let given: Vec<String> = (0..100_000).map(|n| format!("a{n}")).collect();
        let mut wanted: Vec<String> = (0..100_000).map(|n| format!("b{n}")).collect();
        wanted.extend(["a9", "a1", "a9"].map(str::to_owned));
        assert_eq!(intersection(&wanted, &given), ["a9", "a1", "a9"]);
    }
}
