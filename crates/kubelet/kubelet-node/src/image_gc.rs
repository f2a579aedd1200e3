//! Removes unused images when the image filesystem fills up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use cri::v1::{ImageSpec, ListContainersRequest, ListImagesRequest, RemoveImageRequest};
use daemon::clock::steady_now;
use jiff::Timestamp;
use kubelet_common::deps::{HasCri, HasEvents, HasSettings};
use kubelet_common::{accessors, dependencies};
use kubelet_pods::manager::Pods;
use kubelet_runtime::containerd;
use kubelet_runtime::images::{HasImages, Images};
use parking_lot::Mutex;
use podsync::image_gc::{self, AgeLimits, Image};

use crate::{pinned_images, pressure};

dependencies! {
    /// Dependencies of image garbage collection.
    pub trait ImageGcDeps: HasCri + HasEvents + HasImageUsage + HasImages + HasSettings {}
}

/// How often image garbage collection runs, as upstream.
const INTERVAL: Duration = Duration::from_secs(300);

pub async fn run(deps: Arc<dyn ImageGcDeps>, pods: Arc<Pods>) {
    let config = &deps.settings().config;
    let (high, low) = (config.image_gc_high_threshold_percent, config.image_gc_low_threshold_percent);
    // Before the pods are known, the images of those that have not started yet would look unused.
    pods.wait_for_sources().await;
    loop {
        // This runs even if nothing has to be freed, to record which images are in use.
        let level = pressure::image_filesystem_level(deps.cri()).await;
        let wanted = level.map_or(0, |l| image_gc::bytes_to_free(l.capacity, l.available, high, low));
        let freed = traces::Span::root("Images/GarbageCollect").run(Box::pin(collect(&*deps, &pods, wanted))).await;
        if freed < wanted {
            let text = format!(
                "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free."
            );
            deps.events().record_for_node(&deps.settings().node_name, Type::Warning, "FreeDiskSpaceFailed", &text);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Tries to free `wanted` bytes, and returns how many were freed.
pub(crate) async fn collect(deps: &dyn ImageGcDeps, pods: &Pods, wanted: u64) -> u64 {
    let now = steady_now();
    let (images, in_use) = match list_images(deps.cri(), deps.images(), pods).await {
        Ok(found) => found,
        Err(error) => {
            tracing::warn!(%error, "failed to list images in use; skipping image garbage collection");
            return 0;
        }
    };
    let config = &deps.settings().config;
    let ages = AgeLimits { minimum: config.image_minimum_gc_age, maximum: config.image_maximum_gc_age };
    let chosen: Vec<Image> = {
        let mut records = deps.images_used().lock();
        records.observe(&images, &in_use, now);
        records.choose(&images, wanted, ages, now).into_iter().cloned().collect()
    };
    let mut freed = 0;
    for image in chosen {
        let asked = ImageSpec { image: image.id.clone(), ..ImageSpec::default() };
        match deps.cri().remove_image(RemoveImageRequest { image: Some(asked) }).await {
            Ok(_) => {
                tracing::info!(image.id, image.bytes, "removed unused image");
                deps.images().pulls.remove(&image.id);
                freed += image.bytes;
            }
            Err(error) => tracing::warn!(%error, image.id, "failed to remove unused image"),
        }
    }
    freed
}

/// Lists the images that the runtime has not pinned, and the IDs of those that pods use or kubeadm has pinned.
async fn list_images(cri: &cri::Client, images: &Images, pods: &Pods) -> cri::Result<(Vec<Image>, BTreeSet<String>)> {
    let containers = cri.list_containers(ListContainersRequest::default()).await?.containers;
    // CRI-O's `image_ref` is a repository digest, which an image loses when its tag moves.
    let mut names = BTreeSet::from_iter(containers.into_iter().flat_map(|it| [it.image_ref, it.image_id]));
    for pod in pods.active_except("") {
        let volumes = pod.spec.as_ref().and_then(|s| s.volumes.as_deref()).unwrap_or_default();
        names.extend(volumes.iter().filter_map(|volume| volume.image.as_ref()?.reference.clone()));
        // The images of containers that have not been created yet are in use too.
        let containers = podsync::pod::init_and_regular_containers(&pod);
        names.extend(containers.filter_map(|container| container.image.clone()));
    }
    names.extend(containerd::runtime_info(cri).await?.sandbox_image);
    names.extend(pinned_images::names().await);
    let listed = cri.list_images(ListImagesRequest::default()).await?.images;
    if let Err(error) = images.pulls.expire_intents(&listed, Timestamp::now()) {
        tracing::warn!(error, "failed to remove expired image pull records");
    }
    let (mut images, mut in_use) = (Vec::new(), BTreeSet::new());
    for image in listed.into_iter().filter(|image| !image.pinned) {
        let known_as = image.repo_tags.iter().chain(&image.repo_digests).chain([&image.id]);
        if known_as.into_iter().any(|name| names.iter().any(|wanted| podsync::image_name::is_same(wanted, name))) {
            in_use.insert(image.id.clone());
        }
        images.push(Image { id: image.id, bytes: image.size });
    }
    Ok((images, in_use))
}

accessors! {
    /// Provides the record of when each image was last used.
    pub trait HasImageUsage { fn images_used(&self) -> &Mutex<podsync::image_gc::ImageRecords>; }
}
