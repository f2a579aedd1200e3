//! Pulls with credential providers that exchange the pod's ServiceAccount token. Such an image is then available only
//! to pods of that ServiceAccount.

use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{Api, PostParams};
use kubelet_config::credential_provider::{PodIdentity, TokenAttributes};
use podsync::pod as spec;

use super::{Images, PullAttempt};

pub(super) fn service_account_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.service_account_name.as_deref().filter(|name| !name.is_empty())
}

fn credential_id(uid: &str) -> String {
    format!("serviceaccount {uid}")
}

fn log_error<T>(pod: &Pod, result: kube::Result<T>) -> Option<T> {
    if let Err(error) = &result {
        tracing::warn!(%error, pod = spec::full_name(pod), "failed to get ServiceAccount or token for image pull");
    }
    result.ok()
}

impl Images {
    fn service_accounts(&self, pod: &Pod) -> Option<Api<ServiceAccount>> {
        Some(Api::namespaced(self.api.clone()?, spec::namespace(pod)))
    }

    /// Returns whether the pod's ServiceAccount is among those that pulled an image.
    pub(super) async fn service_account_has_pulled(&self, pod: &Pod, proofs: &[String]) -> bool {
        let accounts =
            self.service_accounts(pod).filter(|_| proofs.iter().any(|one| one.starts_with(&credential_id(""))));
        let Some((accounts, name)) = accounts.zip(service_account_name(pod)) else { return false };
        let uid = log_error(pod, accounts.get(name).await).and_then(|account| account.metadata.uid);
        uid.is_some_and(|uid| proofs.contains(&credential_id(&uid)))
    }

    pub(super) async fn service_account_credentials(&self, pod: &Pod, image: &str) -> Vec<PullAttempt> {
        let mut attempts = Vec::new();
        for provider in &self.providers {
            let Some(attributes) = provider.token_attributes(image) else { continue };
            let Some(workload) = self.pod_identity(pod, attributes).await else { continue };
            for login in provider.credentials(image, Some(&workload)).await {
                attempts.push((Some(login), vec![credential_id(&workload.service_account_uid)]));
            }
        }
        attempts
    }

    async fn pod_identity(&self, pod: &Pod, attributes: &TokenAttributes) -> Option<PodIdentity> {
        let (accounts, name) = (self.service_accounts(pod)?, service_account_name(pod)?);
        let account = log_error(pod, accounts.get(name).await)?.metadata;
        let annotations = attributes.select_annotations(account.annotations.unwrap_or_default())?;
        let mut request = TokenRequest::default();
        request.metadata.uid.clone_from(&account.uid);
        request.spec = Some(TokenRequestSpec {
            attestations: None,
            audiences: Some(vec![attributes.service_account_token_audience.clone()]),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Pod".into()),
                name: pod.metadata.name.clone(),
                uid: pod.metadata.uid.clone(),
            }),
            expiration_seconds: None,
        });
        let issued = log_error(pod, accounts.create_token_request(name, &PostParams::default(), &request).await)?;
        Some(PodIdentity { service_account_uid: account.uid?, annotations, token: issued.status?.token? })
    }
}
