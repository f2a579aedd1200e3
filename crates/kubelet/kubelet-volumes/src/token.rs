//! Service account tokens, bound to their pod and renewed before they expire.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount, ServiceAccountTokenProjection};
use kube::api::{Api, PostParams};
use kubelet_common::accessors;
use parking_lot::Mutex;
use podsync::pod as spec;

use crate::certificates::Certificates;

/// Tokens are renewed at least once a day, whatever their lifetime.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(24);
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);
const REFRESH_WHILE_SKEWED: SignedDuration = SignedDuration::from_secs(30);
const DEFAULT_LIFETIME_SECONDS: i64 = 3600;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the kubelet runs in standalone mode (no --kubeconfig)")]
    Standalone,
    #[error("{0}")]
    Api(#[from] kube::Error),
    #[error("the API server returned no token")]
    Empty,
}

#[derive(Clone)]
pub struct Token {
    pub text: String,
    pub expires: Timestamp,
    /// When it was requested. If that is in the future, the clock was ahead and the token is not valid yet.
    requested: Timestamp,
    /// When the token should be renewed.
    pub refresh_at: Timestamp,
}

/// Tokens by pod UID, then by volume and path.
type Cache = BTreeMap<String, BTreeMap<(String, String), Token>>;

pub struct Tokens {
    api: Option<kube::Client>,
    cache: Mutex<Cache>,
    /// The pods' certificates and trust bundles, which are forgotten along with their tokens.
    pub certificates: Certificates,
}

impl Tokens {
    pub fn new(api: Option<kube::Client>) -> Tokens {
        Tokens { certificates: Certificates::new(api.clone()), api, cache: Mutex::default() }
    }

    pub async fn get(&self, pod: &Pod, volume: &str, source: &ServiceAccountTokenProjection) -> Result<Token, Error> {
        let (uid, key) = (spec::uid(pod).to_owned(), (volume.to_owned(), source.path.clone()));
        let now = Timestamp::now();
        if let Some(token) = self.cache.lock().get(&uid).and_then(|tokens| tokens.get(&key))
            && (token.requested..token.refresh_at).contains(&now)
        {
            return Ok(token.clone());
        }
        let status = self.request(pod, source).await?.status.ok_or(Error::Empty)?;
        let text = status.token.filter(|token| !token.is_empty()).ok_or(Error::Empty)?;
        let expires = status.expiration_timestamp.ok_or(Error::Empty)?.0;
        let wanted = SignedDuration::from_secs(source.expiration_seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS));
        let token = Token { text, expires, requested: now, refresh_at: refresh_time(now, expires, wanted) };
        self.cache.lock().entry(uid).or_default().insert(key, token.clone());
        Ok(token)
    }

    async fn request(&self, pod: &Pod, source: &ServiceAccountTokenProjection) -> Result<TokenRequest, Error> {
        let client = self.api.clone().ok_or(Error::Standalone)?;
        let account = pod.spec.as_ref().and_then(|s| s.service_account_name.as_deref()).unwrap_or("default");
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                attestations: None,
                audiences: Some(source.audience.iter().filter(|a| !a.is_empty()).cloned().collect()),
                expiration_seconds: Some(source.expiration_seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS)),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
            }),
            ..TokenRequest::default()
        };
        let accounts: Api<ServiceAccount> = Api::namespaced(client, spec::namespace(pod));
        Ok(accounts.create_token_request(account, &PostParams::default(), &request).await?)
    }

    pub fn forget(&self, uid: &str) {
        self.cache.lock().remove(uid);
        self.certificates.forget(uid);
    }
}

/// Returns the time at 80% of the token's lifetime, capped by [`MAX_AGE`].
///
/// If the expiry shows that this clock and the API server's disagree, the token may become invalid when they are
/// corrected, so it is renewed soon.
fn refresh_time(now: Timestamp, expires: Timestamp, wanted: SignedDuration) -> Timestamp {
    let life = expires.duration_since(now);
    if !life.is_positive() || life > wanted + MAX_CLOCK_SKEW {
        return now + REFRESH_WHILE_SKEWED;
    }
    now + (life * 8 / 10).min(MAX_AGE).max(SignedDuration::from_secs(1))
}

accessors! {
    /// Provides the ServiceAccount token cache.
    pub trait HasTokens { fn tokens(&self) -> &Tokens; }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_from_a_server_with_another_time_is_renewed_soon() {
        let (at, wanted) = (|seconds| Timestamp::constant(seconds, 0), SignedDuration::from_secs(1000));
        let refresh = |expires| refresh_time(at(0), at(expires), wanted).as_second();
        assert_eq!([1000, 500, 9000, -9000].map(refresh), [800, 400, 30, 30]);
    }
}
