//! Removes images that nobody uses when their disk fills up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use cri::v1::{ImageSpec, ListContainersRequest, ListImagesRequest, RemoveImageRequest};
use daemon::CancellationToken;
use jiff::Timestamp;
use podsync::image_gc::{self, Ages, Image};

use crate::containerd;
use crate::context::Context;
use crate::node::{pressure, register};
use crate::pods::Pods;

/// Upstream's.
const INTERVAL: Duration = Duration::from_secs(300);

pub async fn run(ctx: Arc<Context>, pods: Arc<Pods>, token: CancellationToken) {
    let config = &ctx.settings.config;
    let (high, low) = (config.image_gc_high_threshold_percent, config.image_gc_low_threshold_percent);
    let work = async {
        // Until then the images of pods that are still to start would seem to be nobody's.
        pods.sources_become_ready().await;
        loop {
            // Also to learn what is in use.
            let level = pressure::image_disk(&ctx).await;
            let wanted = level.map_or(0, |l| image_gc::wanted(l.capacity, l.available, high, low));
            let freed = collect(&ctx, &pods, wanted).await;
            if freed < wanted {
                let text = format!(
                    "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free."
                );
                let node = register::node_reference(&ctx.settings.node_name);
                ctx.events.node(&node, Type::Warning, "FreeDiskSpaceFailed", &text);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    tokio::select! { () = token.cancelled() => {}, () = work => {} }
}

/// Frees as many bytes, if there are images for it; returns how many it did.
pub async fn collect(ctx: &Context, pods: &Pods, wanted: u64) -> u64 {
    let now = Timestamp::now();
    let (images, in_use) = match survey(ctx, pods).await {
        Ok(found) => found,
        Err(error) => {
            tracing::warn!(%error, "failed to list images in use; skipping image garbage collection");
            return 0;
        }
    };
    let config = &ctx.settings.config;
    let ages = Ages { minimum: config.image_minimum_gc_age, maximum: config.image_maximum_gc_age };
    let chosen: Vec<Image> = {
        let mut ledger = ctx.images_used.lock();
        ledger.note(&images, &in_use, now);
        ledger.choose(&images, wanted, ages, now).into_iter().cloned().collect()
    };
    let mut freed = 0;
    for image in chosen {
        let asked = ImageSpec { image: image.id.clone(), ..ImageSpec::default() };
        match ctx.cri.remove_image(RemoveImageRequest { image: Some(asked) }).await {
            Ok(_) => {
                tracing::info!(image.id, image.bytes, "removed unused image");
                ctx.images.pulls.forget(&image.id);
                freed += image.bytes;
            }
            Err(error) => tracing::warn!(%error, image.id, "failed to remove unused image"),
        }
    }
    freed
}

/// All images that may go at all, and which of them containers or volumes are made of.
async fn survey(ctx: &Context, pods: &Pods) -> cri::Result<(Vec<Image>, BTreeSet<String>)> {
    let containers = ctx.cri.list_containers(ListContainersRequest::default()).await?.containers;
    let mut names: BTreeSet<String> = containers.into_iter().map(|container| container.image_ref).collect();
    for pod in pods.active_except("") {
        let volumes = pod.spec.as_ref().and_then(|s| s.volumes.as_deref()).unwrap_or_default();
        names.extend(volumes.iter().filter_map(|volume| volume.image.as_ref()?.reference.clone()));
        // Those that are to start, too.
        let made_of = podsync::pod::containers(&pod).iter().chain(podsync::pod::init_containers(&pod));
        names.extend(made_of.filter_map(|container| container.image.clone()));
    }
    names.extend(containerd::facts(ctx).await?.sandbox_image);
    let listed = ctx.cri.list_images(ListImagesRequest::default()).await?.images;
    if let Err(error) = ctx.images.pulls.expire(&listed, Timestamp::now()) {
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
