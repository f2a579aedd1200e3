//! The token authentication webhook, which receives TokenReviews.

use std::path::Path;
use std::time::Duration;

use apiserver_model::egress::Dialer;
use apiserver_model::object::strings;
use apiserver_model::user::User;
use apiserver_model::webhook::{RemoteClient, ResponseCache};
use serde::Deserialize as _;
use serde_json::json;

use super::service_account::{Authenticated, Error};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Webhook {
    remote: RemoteClient,
    version: String,
    ttl: Duration,
    responses: ResponseCache,
}

impl Webhook {
    pub fn new(kubeconfig: &Path, version: &str, ttl: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        let version = format!("authentication.k8s.io/{version}");
        Ok(Self {
            remote: RemoteClient::webhook(kubeconfig, TIMEOUT, dialer)?
                .with_backoff(RemoteClient::AUTH_BACKOFF)
                .with_secret_bodies(),
            version,
            ttl,
            responses: ResponseCache::default(),
        })
    }

    pub async fn review(&self, token: &str, audiences: &[String]) -> Result<Authenticated, Error> {
        let review = json!({"apiVersion": self.version, "kind": "TokenReview", "spec": {"token": token, "audiences": audiences}});
        let status = self.responses.get_or_fetch(&self.remote, &review, |_| self.ttl).await;
        let status = status
            .inspect_err(|error| tracing::warn!(error, "token authentication webhook failed"))
            .map_err(Error::Refused)?;
        let (user_info, text) =
            (&status["user"], |key: &str| status["user"][key].as_str().unwrap_or_default().to_owned());
        if status["authenticated"] != true || text("username").is_empty() {
            return Err(status["error"].as_str().map_or(Error::Foreign, |why| Error::Refused(why.to_owned())));
        }
        let extra = Option::deserialize(&user_info["extra"])
            .map_err(|error| Error::Refused(error.to_string()))?
            .unwrap_or_default();
        let user = User { name: text("username"), uid: text("uid"), groups: strings(&user_info["groups"]), extra };
        Ok(Authenticated { user, audiences: strings(&status["audiences"]) })
    }
}
