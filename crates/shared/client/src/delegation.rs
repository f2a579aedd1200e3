//! Delegated authentication and authorization for a daemon's health and metrics port. The API server identifies the
//! user of a token, and decides whether that user or a certificate's subject may `get` the path.
//! https://kubernetes.io/docs/concepts/cluster-administration/system-metrics/

use std::path::PathBuf;

use daemon::health::{Credential, Health};
use http::StatusCode;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use k8s_openapi::api::authorization::v1::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::{Api, PostParams};
use tokio::sync::Semaphore;

use crate::connect::connect_with_master;

/// Limits concurrent TokenReviews, so that unauthenticated clients cannot flood the API server through this daemon.
static TOKEN_REVIEWS: Semaphore = Semaphore::const_new(2);
/// Limits concurrent SubjectAccessReviews separately, so that they do not wait behind unauthenticated clients.
static ACCESS_REVIEWS: Semaphore = Semaphore::const_new(2);

#[derive(Debug, clap::Args)]
#[group(id = "delegation")]
pub struct Args {
    /// Kubeconfig file used to create TokenReviews. If unset, a daemon without a kubeconfig uses its pod's
    /// ServiceAccount; any other rejects bearer tokens and allows any client certificate signed by --client-ca-file
    #[arg(long)]
    authentication_kubeconfig: Option<PathBuf>,
    /// Kubeconfig file used to create SubjectAccessReviews. Defaults to --authentication-kubeconfig
    #[arg(long, requires = "authentication_kubeconfig")]
    authorization_kubeconfig: Option<PathBuf>,
}

impl Args {
    pub(crate) fn default_to_in_cluster(&mut self) {
        self.authentication_kubeconfig.get_or_insert_default();
    }

    pub fn install_authorizer(&self, health: &Health, name: &'static str) -> anyhow::Result<()> {
        let Some(first) = &self.authentication_kubeconfig else { return Ok(()) };
        let tokens = Api::all(connect_with_master(first, "", name)?);
        let access = Api::all(connect_with_master(self.authorization_kubeconfig.as_ref().unwrap_or(first), "", name)?);
        health.set_authorizer(move |credential, path| {
            let (tokens, access) = (tokens.clone(), access.clone());
            Box::pin(async move {
                authorize_request(&tokens, &access, credential, path).await.unwrap_or_else(|error| {
                    tracing::warn!(
                        %error,
                        "delegated authentication or authorization request to the API server failed"
                    );
                    StatusCode::INTERNAL_SERVER_ERROR
                })
            })
        });
        Ok(())
    }
}

/// Asks the API server whether the owner of a bearer token may `get` a path. Returns 200, 401 or 403.
pub async fn review_token(client: kube::Client, token: String, path: String) -> kube::Result<StatusCode> {
    authorize_request(&Api::all(client.clone()), &Api::all(client), Credential::Token(token), path).await
}

fn user_of_certificate(subject: pki::CertificateInfo) -> Option<UserInfo> {
    if subject.common_name.is_empty() {
        return None;
    }
    Some(UserInfo {
        username: Some(subject.common_name),
        groups: Some([subject.organizations, vec!["system:authenticated".to_owned()]].concat()),
        ..UserInfo::default()
    })
}

async fn authenticate(tokens: &Api<TokenReview>, credential: Credential) -> kube::Result<Option<UserInfo>> {
    match credential {
        Credential::Certificate(der) => Ok(pki::inspect::facts_of(&der).ok().and_then(user_of_certificate)),
        Credential::Token(token) => {
            let _permit = TOKEN_REVIEWS.acquire().await;
            let review = TokenReview { spec: TokenReviewSpec { token, audiences: None }, ..Default::default() };
            let status = tokens.create(&PostParams::default(), &review).await?.status.unwrap_or_default();
            Ok(status.user.filter(|_| status.authenticated == Some(true)))
        }
    }
}

async fn authorize_request(
    tokens: &Api<TokenReview>,
    access: &Api<SubjectAccessReview>,
    credential: Credential,
    path: String,
) -> kube::Result<StatusCode> {
    let Some(user) = authenticate(tokens, credential).await? else { return Ok(StatusCode::UNAUTHORIZED) };
    // Administrators are allowed even while the API server is unreachable.
    if user.groups.iter().flatten().any(|group| group == "system:masters") {
        return Ok(StatusCode::OK);
    }
    let spec = SubjectAccessReviewSpec {
        user: user.username,
        uid: user.uid,
        groups: user.groups,
        extra: user.extra,
        non_resource_attributes: Some(NonResourceAttributes { path: Some(path), verb: Some("get".to_owned()) }),
        resource_attributes: None,
    };
    let _permit = ACCESS_REVIEWS.acquire().await;
    let response = access.create(&PostParams::default(), &SubjectAccessReview { spec, ..Default::default() }).await?;
    Ok(if response.status.is_some_and(|status| status.allowed) { StatusCode::OK } else { StatusCode::FORBIDDEN })
}

#[cfg(test)]
mod tests {
    use pki::{Authority, Leaf};

    use super::*;

    #[test]
    fn a_certificate_without_a_common_name_is_nobody() {
        let now = jiff::Timestamp::UNIX_EPOCH;
        let ca = Authority::load(&Authority::create("ca", now).expect("made")).expect("loaded");
        for (name, expected) in [("ann", true), ("", false)] {
            let pair = ca.issue(&Leaf::client(name, Some("system:masters")), now).expect("issued");
            assert_eq!(user_of_certificate(pki::inspect::facts(&pair.cert_pem).expect("read")).is_some(), expected);
        }
    }
}
