//! Getting a container's image: pull policy, pull secrets, and upstream's events.

mod keyring;
pub mod providers;

use std::path::PathBuf;
use std::time::Instant;

use client::recorder::Type;
use cri::v1::{AuthConfig, ImageSpec, ImageStatusRequest, PodSandboxConfig, PullImageRequest};
use k8s_openapi::api::core::v1::Pod;
use podsync::duration::go;
use podsync::{Reason, image_name};
use tokio::sync::Semaphore;

use crate::config::Settings;
use crate::events::Events;
use crate::objects::Objects;

pub struct Images {
    cri: cri::Client,
    events: Events,
    objects: Objects,
    slots: Semaphore,
    root_dir: PathBuf,
    providers: Vec<providers::Provider>,
}

/// `nginx` is `docker.io/library/nginx:latest` to the runtime; only an explicit tag or digest
/// changes the default pull policy.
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

/// An image that a container of a pod is made from, or a volume of the pod as a whole.
pub struct Wanted<'a> {
    pub pod: &'a Pod,
    pub container: Option<&'a str>,
    pub image: &'a str,
    pub policy: Option<&'a str>,
}

/// What the container is created from, and the user the image asks for.
#[derive(Debug, Clone, PartialEq)]
pub struct Present {
    pub image_ref: String,
    /// The image's numeric user, or its name.
    pub uid: Option<i64>,
    pub username: String,
}

impl Images {
    pub fn new(cri: cri::Client, events: Events, objects: Objects, settings: &Settings) -> Images {
        let (root_dir, providers) = (settings.root_dir.clone(), settings.credential_providers.clone());
        Images { cri, events, objects, slots: Semaphore::new(settings.config.pulls_at_once()), root_dir, providers }
    }

    pub async fn ensure(&self, wanted: &Wanted<'_>, sandbox: &PodSandboxConfig) -> Result<Present, Reason> {
        let image = wanted.image;
        // One event says what happened, the next what it means for who waits.
        let fail = |event: &str, text: &str, reason: Reason| {
            self.tell(wanted, Type::Warning, event, text);
            self.tell(wanted, Type::Warning, "Failed", &format!("Error: {}", reason.reason));
            reason
        };
        if let Err(why) = image_name::check(image) {
            let message =
                format!("Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: {why}");
            return Err(fail("InspectFailed", &message, Reason::new("InvalidImageName", message.clone())));
        }
        let present = self.status(image).await.map_err(|error| {
            let message = format!("Failed to inspect image {image:?}: {error}");
            fail("InspectFailed", &message, Reason::new("ImageInspectError", message.clone()))
        })?;
        let policy = wanted.policy.unwrap_or_else(|| default_policy(image));
        match (policy, present) {
            ("Never", None) => {
                let message = format!("Container image {image:?} is not present with pull policy of Never");
                Err(fail("ErrImageNeverPull", &message, Reason::new("ErrImageNeverPull", message.clone())))
            }
            ("Never" | "IfNotPresent", Some(present)) => {
                let message = format!("Container image {image:?} already present on machine");
                self.tell(wanted, Type::Normal, "Pulled", &message);
                Ok(present)
            }
            _ => self.pull(wanted, sandbox).await.map_err(|reason| {
                fail("Failed", &format!("Failed to pull image {image:?}: {}", reason.message), reason)
            }),
        }
    }

    async fn status(&self, image: &str) -> cri::Result<Option<Present>> {
        let spec = ImageSpec { image: image.to_owned(), ..ImageSpec::default() };
        let answer = self.cri.image_status(ImageStatusRequest { image: Some(spec), verbose: false }).await?;
        Ok(answer.image.map(|found| Present {
            image_ref: found.id,
            uid: found.uid.map(|uid| uid.value),
            username: found.username,
        }))
    }

    fn tell(&self, wanted: &Wanted<'_>, kind: Type, reason: &str, message: &str) {
        match wanted.container {
            Some(name) => self.events.container(wanted.pod, name, kind, reason, message),
            None => self.events.pod(wanted.pod, kind, reason, message),
        }
    }

    async fn pull(&self, wanted: &Wanted<'_>, sandbox: &PodSandboxConfig) -> Result<Present, Reason> {
        let image = wanted.image;
        let error = |message: String| Reason::new("ErrImagePull", message);
        let waiting = Instant::now();
        let _slot = self.slots.acquire().await.map_err(|e| error(e.to_string()))?;
        self.tell(wanted, Type::Normal, "Pulling", &format!("Pulling image {image:?}"));
        let pulling = Instant::now();
        self.pull_with_any(wanted.pod, image, sandbox).await.map_err(error)?;
        let present = self.status(image).await.map_err(|e| error(e.to_string()))?;
        let present = present.ok_or_else(|| error("the runtime does not know the image it just pulled".into()))?;
        let rounded = |since: Instant| {
            go(std::time::Duration::from_millis(u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)))
        };
        let size = self.size(image).await;
        let message = format!(
            "Successfully pulled image {image:?} in {} ({} including waiting). Image size: {size} bytes.",
            rounded(pulling),
            rounded(waiting)
        );
        self.tell(wanted, Type::Normal, "Pulled", &message);
        Ok(present)
    }

    async fn size(&self, image: &str) -> u64 {
        let spec = ImageSpec { image: image.to_owned(), ..ImageSpec::default() };
        let answer = self.cri.image_status(ImageStatusRequest { image: Some(spec), verbose: false }).await;
        answer.ok().and_then(|a| a.image).map_or(0, |found| found.size)
    }

    /// Each matching credential in turn, or none at all.
    async fn pull_with_any(&self, pod: &Pod, image: &str, sandbox: &PodSandboxConfig) -> Result<(), String> {
        let credentials = self.credentials(pod, image).await;
        let attempts: Vec<Option<AuthConfig>> =
            if credentials.is_empty() { vec![None] } else { credentials.into_iter().map(Some).collect() };
        let mut last = String::new();
        for auth in attempts {
            let spec =
                ImageSpec { image: image.to_owned(), user_specified_image: image.to_owned(), ..ImageSpec::default() };
            let request = PullImageRequest { image: Some(spec), auth, sandbox_config: Some(sandbox.clone()) };
            match self.cri.pull_image(request).await {
                Ok(_) => return Ok(()),
                Err(error) => last = error.to_string().replace("rpc error: code = Unknown desc = ", ""),
            }
        }
        Err(last)
    }

    /// A missing pull secret is no error: the image may be public.
    async fn credentials(&self, pod: &Pod, image: &str) -> Vec<AuthConfig> {
        let references = pod.spec.as_ref().and_then(|s| s.image_pull_secrets.as_deref()).unwrap_or_default();
        let mut found = Vec::new();
        for reference in references.iter().filter(|reference| !reference.name.is_empty()) {
            match self.objects.secret(podsync::pod::namespace(pod), &reference.name).await {
                Ok(Some(secret)) => found.extend(keyring::matching(&keyring::of_secret(&secret), image)),
                Ok(None) => {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                        reference.name
                    );
                    self.events.pod(pod, Type::Warning, "FailedToRetrieveImagePullSecret", &message);
                }
                Err(error) => tracing::warn!(%error, secret = reference.name, "cannot read an image pull secret"),
            }
        }
        found.extend(keyring::matching(&keyring::of_node(&self.root_dir), image));
        for provider in &self.providers {
            found.extend(Box::pin(provider.credentials(image)).await);
        }
        found
    }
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
