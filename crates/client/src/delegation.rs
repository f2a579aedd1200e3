//! Bearer tokens on a daemon's side port, as Prometheus sends them. The API server says whose one is, and whether they may `get` the path.
//! https://kubernetes.io/docs/concepts/cluster-administration/system-metrics/

use std::path::PathBuf;

use daemon::health::Health;
use http::StatusCode;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::{Api, PostParams};
use tokio::sync::Semaphore;

/// Reviews under way: strangers cannot have more than that asked of the API server in this daemon's name.
static AT_A_TIME: Semaphore = Semaphore::const_new(2);

#[derive(Debug, clap::Args)]
#[group(id = "delegation")]
pub struct Args {
    /// Kubeconfig to create TokenReviews with. Without it the secure port takes no bearer tokens
    #[arg(long)]
    authentication_kubeconfig: Option<PathBuf>,
    /// Kubeconfig to create SubjectAccessReviews with, for those tokens; --authentication-kubeconfig without it
    #[arg(long, requires = "authentication_kubeconfig")]
    authorization_kubeconfig: Option<PathBuf>,
}

impl Args {
    pub fn guard(&self, health: &Health, name: &'static str) -> anyhow::Result<()> {
        let Some(first) = &self.authentication_kubeconfig else { return Ok(()) };
        let tokens = Api::all(crate::connect(first, name)?);
        let rights = Api::all(crate::connect(self.authorization_kubeconfig.as_ref().unwrap_or(first), name)?);
        health.review_tokens(move |token, path| {
            let (tokens, rights) = (tokens.clone(), rights.clone());
            Box::pin(async move {
                let _turn = AT_A_TIME.acquire().await;
                review(&tokens, &rights, token, path).await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot have a token reviewed");
                    StatusCode::INTERNAL_SERVER_ERROR
                })
            })
        });
        Ok(())
    }
}

async fn review(
    tokens: &Api<TokenReview>,
    rights: &Api<SubjectAccessReview>,
    token: String,
    path: String,
) -> kube::Result<StatusCode> {
    let asked = TokenReview { spec: TokenReviewSpec { token, audiences: None }, ..Default::default() };
    let status = tokens.create(&PostParams::default(), &asked).await?.status.unwrap_or_default();
    let Some(user) = status.user.filter(|_| status.authenticated == Some(true)) else {
        return Ok(StatusCode::UNAUTHORIZED);
    };
    let spec = SubjectAccessReviewSpec {
        user: user.username,
        uid: user.uid,
        groups: user.groups,
        extra: user.extra,
        non_resource_attributes: Some(NonResourceAttributes { path: Some(path), verb: Some("get".to_owned()) }),
        resource_attributes: None,
    };
    let answer = rights.create(&PostParams::default(), &SubjectAccessReview { spec, ..Default::default() }).await?;
    Ok(if answer.status.is_some_and(|status| status.allowed) { StatusCode::OK } else { StatusCode::FORBIDDEN })
}
