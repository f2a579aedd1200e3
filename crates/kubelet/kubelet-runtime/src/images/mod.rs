//! Pulls images according to their pull policy and pull secrets, and records upstream's events.

pub mod pull_records;
mod service_account;

use std::path::PathBuf;
use std::time::Instant;

use client::recorder::Type;
use cri::v1::{
    AuthConfig, Image, ImageSpec, ImageStatusRequest, ListImagesRequest, PodSandboxConfig, PullImageRequest,
};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::accessors;
use kubelet_common::events::Events;
use kubelet_common::object_cache::ObjectCache;
use kubelet_config::settings::Settings;
use kubelet_config::{credential_provider, keyring};
use podsync::backoff::Backoff;
use podsync::duration::go;
use podsync::{Reason, image_name};
use tokio::sync::Semaphore;

use self::pull_records::{ANONYMOUS, ANY_POD, PullRecords};

pub struct Images {
    api: Option<kube::Client>,
    cri: cri::Client,
    events: Events,
    objects: ObjectCache,
    pull_slots: Semaphore,
    root_dir: PathBuf,
    providers: Vec<credential_provider::Provider>,
    pub pulls: PullRecords,
    /// The back-off of pulls for image volumes. Pod workers keep that of container images.
    backoff: parking_lot::Mutex<Backoff>,
}

/// The credentials for one pull attempt, and their IDs (see [`pull_records`]) to record if it succeeds.
type PullAttempt = (Option<AuthConfig>, Vec<String>);

/// Returns the default pull policy. An image without tag or digest counts as `latest`.
fn default_policy(image: &str) -> &'static str {
    if image.contains('@') {
        return "IfNotPresent";
    }
    let name = image.rsplit('/').next().unwrap_or(image);
    match name.split_once(':') {
        None | Some((_, "latest")) => "Always",
        Some(_) => "IfNotPresent",
    }
}

/// The image of a container or, without `container`, of an image volume.
pub struct ImageRequest<'a> {
    pub pod: &'a Pod,
    pub container: Option<&'a str>,
    pub image: &'a str,
    pub policy: Option<&'a str>,
}

/// An image on the node, and the user that it specifies.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalImage {
    pub image_ref: String,
    /// The image's numeric user, or its name.
    pub uid: Option<i64>,
    pub username: String,
}

impl From<Image> for LocalImage {
    fn from(found: Image) -> Self {
        Self { image_ref: found.id, uid: found.uid.map(|uid| uid.value), username: found.username }
    }
}

impl Images {
    pub fn new(
        cri: cri::Client,
        events: Events,
        objects: ObjectCache,
        settings: &Settings,
        api: Option<kube::Client>,
    ) -> Images {
        let (root_dir, providers) = (settings.root_dir.clone(), settings.credential_providers.clone());
        let pulls = PullRecords {
            dir: root_dir.join(pull_records::STATE_DIR),
            policy: settings.config.image_pull_credentials_verification_policy,
            allowlist: settings.config.preloaded_images_verification_allowlist.clone(),
            write_lock: Default::default(),
        };
        Images {
            api,
            pulls,
            backoff: Default::default(),
            cri,
            events,
            objects,
            pull_slots: Semaphore::new(settings.config.max_parallel_pulls()),
            root_dir,
            providers,
        }
    }

    pub async fn ensure(&self, request: &ImageRequest<'_>, sandbox: &PodSandboxConfig) -> Result<LocalImage, Reason> {
        let image = request.image;
        // As upstream, one event gives the cause, and a second one the waiting reason.
        let fail = |event: &str, text: &str, reason: Reason| {
            self.record_event(request, Type::Warning, event, text);
            self.record_event(request, Type::Warning, "Failed", &format!("Error: {}", reason.reason));
            reason
        };
        if let Err(why) = image_name::check(image) {
            let message =
                format!("Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: {why}");
            return Err(fail("InspectFailed", &message, Reason::new("InvalidImageName", message.clone())));
        }
        let present = self.accessible_image(request).await.map_err(|error| {
            let message = format!("Failed to inspect image {image:?}: {error}");
            fail("InspectFailed", &message, Reason::new("ImageInspectError", message.clone()))
        })?;
        let policy = request.policy.unwrap_or_else(|| default_policy(image));
        match (policy, present) {
            ("Never", None) => {
                let message = format!("Container image {image:?} is not present with pull policy of Never");
                Err(fail("ErrImageNeverPull", &message, Reason::new("ErrImageNeverPull", message.clone())))
            }
            ("Never" | "IfNotPresent", Some(present)) => {
                let message =
                    format!("Container image {image:?} already present on machine and can be accessed by the pod");
                self.record_event(request, Type::Normal, "Pulled", &message);
                Ok(present.into())
            }
            _ => Box::pin(self.pull(request, sandbox)).await.map_err(|reason| {
                fail("Failed", &format!("Failed to pull image {image:?}: {}", reason.message), reason)
            }),
        }
    }

    /// Like [`Images::ensure`], with a back-off after failed pulls. Used for image volumes.
    pub async fn ensure_with_backoff(
        &self,
        request: &ImageRequest<'_>,
        sandbox: &PodSandboxConfig,
    ) -> Result<LocalImage, Reason> {
        let key = format!("{}/{}", podsync::pod::uid(request.pod), request.image);
        if self.backoff.lock().retry_at_since_update(&key, jiff::Timestamp::now()).is_some() {
            return Err(Reason::new("ImagePullBackOff", format!("Back-off pulling image {:?}", request.image)));
        }
        self.ensure(request, sandbox).await.inspect_err(|failure| {
            let (mut backoff, now) = (self.backoff.lock(), jiff::Timestamp::now());
            backoff.remove_expired(now);
            if failure.reason == "ErrImagePull" {
                backoff.increase(&key, now, now);
            }
        })
    }

    pub async fn status(&self, image: &str) -> cri::Result<Option<Image>> {
        let spec = ImageSpec { image: image.to_owned(), ..ImageSpec::default() };
        Ok(self.cri.image_status(ImageStatusRequest { image: Some(spec), verbose: false }).await?.image)
    }

    /// Returns the local image if it exists and the pod may use it without proving access to its registry.
    async fn accessible_image(&self, request: &ImageRequest<'_>) -> cri::Result<Option<Image>> {
        let Some(found) = self.status(request.image).await? else { return Ok(None) };
        let Some(required) = self.pulls.required_credential_ids(request.image, &found) else { return Ok(Some(found)) };
        let own = Box::pin(self.secret_credentials(request.pod, request.image)).await;
        let has_secret = own.iter().flat_map(|(_, proofs)| proofs).any(|proof| required.contains(proof));
        Ok((has_secret || Box::pin(self.service_account_has_pulled(request.pod, &required)).await).then_some(found))
    }

    fn record_event(&self, request: &ImageRequest<'_>, kind: Type, reason: &str, message: &str) {
        match request.container {
            Some(name) => self.events.container(request.pod, name, kind, reason, message),
            None => self.events.pod(request.pod, kind, reason, message),
        }
    }

    async fn pull(&self, request: &ImageRequest<'_>, sandbox: &PodSandboxConfig) -> Result<LocalImage, Reason> {
        let image = request.image;
        let error = |message: String| Reason::new("ErrImagePull", message);
        self.record_event(request, Type::Normal, "Pulling", &format!("Pulling image {image:?}"));
        let waiting = Instant::now();
        let _slot = self.pull_slots.acquire().await.map_err(|e| error(e.to_string()))?;
        let pulling = Instant::now();
        let present = self.pull_and_record(request.pod, image, sandbox).await.map_err(error)?;
        let rounded = |since: Instant| go(std::time::Duration::from_millis(since.elapsed().as_millis() as u64));
        let size = present.size;
        let message = format!(
            "Successfully pulled image {image:?} in {} ({} including waiting). Image size: {size} bytes.",
            rounded(pulling),
            rounded(waiting)
        );
        self.record_event(request, Type::Normal, "Pulled", &message);
        Ok(present.into())
    }

    async fn pull_and_record(&self, pod: &Pod, image: &str, sandbox: &PodSandboxConfig) -> Result<Image, String> {
        let before = self.cri.list_images(ListImagesRequest::default()).await.map_err(|e| e.to_string())?.images;
        let mut own = self.secret_credentials(pod, image).await;
        own.extend(Box::pin(self.service_account_credentials(pod, image)).await);
        // A pull is recorded in advance only if it uses the pod's own credentials. Otherwise any pod may use the image.
        let pull = own.first().map(|_| self.pulls.record_intent(image, &before, jiff::Timestamp::now())).transpose()?;
        let proofs = self.try_credentials(pod, own, image, sandbox).await;
        let found = self.status(image).await.map_err(|e| e.to_string())?;
        // A preloaded image stays available to all pods, because they may have no registry to pull from.
        let was_preloaded = |found: &Image| {
            before.iter().any(|one| one.id == found.id) && self.pulls.required_credential_ids(image, found).is_none()
        };
        // The call can fail after the image has been downloaded.
        if let Some(found) = found.as_ref().filter(|found| !was_preloaded(found) && (proofs.is_ok() || pull.is_some()))
        {
            self.pulls.add_credential_ids(image, found, proofs.as_deref().unwrap_or_default())?;
        }
        pull.map_or(Ok(()), |pull| self.pulls.remove_intent(&pull)).and(proofs)?;
        found.ok_or_else(|| "image not found in the container runtime after a successful pull".into())
    }

    /// Tries each matching credential in turn, and then a pull without any. Returns the IDs of the credentials that
    /// worked.
    ///
    /// containerd uses its own credentials, such as a mirror's, only for a request that has none.
    async fn try_credentials(
        &self,
        pod: &Pod,
        mut attempts: Vec<PullAttempt>,
        image: &str,
        sandbox: &PodSandboxConfig,
    ) -> Result<Vec<String>, String> {
        attempts
            .extend(self.node_credentials(pod, image).await.into_iter().map(|auth| (Some(auth), vec![ANY_POD.into()])));
        attempts.push((None, vec![ANY_POD.into(), ANONYMOUS.into()]));
        let mut last = String::new();
        for (auth, proofs) in attempts {
            let spec =
                ImageSpec { image: image.to_owned(), user_specified_image: image.to_owned(), ..ImageSpec::default() };
            let has_credentials = auth.is_some();
            let request = PullImageRequest { image: Some(spec), auth, sandbox_config: Some(sandbox.clone()) };
            match self.cri.pull_image(request).await {
                Ok(_) => return Ok(proofs),
                Err(error) if has_credentials || last.is_empty() => {
                    last = error.to_string().replace("rpc error: code = Unknown desc = ", "");
                }
                // Keep the error of the pull with credentials, which is more useful than the anonymous one's.
                Err(_) => {}
            }
        }
        Err(last)
    }

    /// Returns the matching credentials from the pod's pull secrets. A missing Secret is no error, as the image may be
    /// public.
    async fn secret_credentials(&self, pod: &Pod, image: &str) -> Vec<PullAttempt> {
        let references = pod.spec.as_ref().and_then(|s| s.image_pull_secrets.as_deref()).unwrap_or_default();
        let mut found = Vec::new();
        for reference in references.iter().filter(|reference| !reference.name.is_empty()) {
            match self.objects.secret(podsync::pod::namespace(pod), &reference.name).await {
                Ok(Some(secret)) => {
                    let uid = secret.metadata.uid.as_deref().unwrap_or_default();
                    let logins = keyring::matching_credentials(&keyring::from_pull_secret(&secret), image);
                    found.extend(logins.iter().map(|auth| (Some(auth.clone()), pull_records::proofs(uid, auth))));
                }
                Ok(None) => {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                        reference.name
                    );
                    self.events.pod(pod, Type::Warning, "FailedToRetrieveImagePullSecret", &message);
                }
                Err(error) => tracing::warn!(%error, secret = reference.name, "failed to get image pull secret"),
            }
        }
        found
    }

    async fn node_credentials(&self, pod: &Pod, image: &str) -> Vec<AuthConfig> {
        let mut found = keyring::matching_credentials(&keyring::read_node_keyring(&self.root_dir), image);
        for provider in &self.providers {
            if provider.token_attributes(image).and(service_account::service_account_name(pod)).is_none() {
                found.extend(Box::pin(provider.credentials(image, None)).await);
            }
        }
        found
    }
}

accessors! {
    /// Provides the image manager.
    pub trait HasImages { fn images(&self) -> &Images; }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_by_tag() {
        let check = |image: &str, expected: &str| assert_eq!(default_policy(image), expected, "{image}");
        check("nginx", "Always");
        check("nginx:latest", "Always");
        check("nginx:1.27", "IfNotPresent");
        check("localhost:5000/nginx", "Always");
        check("a/b@sha256:00", "IfNotPresent");
    }
}
