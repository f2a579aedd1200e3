//! Gives a node its images without a registry: archives from a directory, and the sandbox image.

mod archives;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cri::v1::{ImageSpec, ImageStatusRequest, PullImageRequest};
use host_setup::system::RUNTIME;
use host_setup::{dns_pods, files};

use crate::{paths, runtime};

const SANDBOX_PULL_TIMEOUT: Duration = Duration::from_secs(5);
const ADD_ON_PULL_TIMEOUT: Duration = Duration::from_secs(120);

/// Imports every archive in `dir`, which need not exist. One that fails does not stop the others.
pub fn import(socket: &str, dir: &Path) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for archive in archives::list(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        match archives::import(socket, &archive) {
            Ok(()) => println!("[images] imported {}", archive.display()),
            Err(error) => failures.push(format!("failed to import {}: {error:#}", archive.display())),
        }
    }
    ensure!(
        failures.is_empty(),
        "{}\nReplace or remove it, and run `kubeadm config images import`",
        failures.join("\n")
    );
    Ok(())
}

/// Pulls the runtime's sandbox image if it is missing. If that fails, loads our `pause` program under its name.
pub fn ensure_sandbox(socket: &str) -> anyhow::Result<()> {
    let name = runtime::sandbox_image(socket)?;
    if !is_pause(&name) || RUNTIME.block_on(is_available(socket, &name, SANDBOX_PULL_TIMEOUT))? {
        return Ok(());
    }
    load_pause(socket, &name)?;
    println!("[images] cannot pull {name}; loaded Coxswain's pause program under that name");
    Ok(())
}

/// Loads an image of our `pause` program under that name.
pub fn load_pause(socket: &str, name: &str) -> anyhow::Result<()> {
    let (program, archive) =
        (std::env::current_exe()?.with_file_name("pause"), Path::new(paths::RELEASES).join("pause.tar"));
    dns_pods::image::write_as(&program, "/pause", name, "65535:65535", &archive)?;
    runtime::load_image(socket, &archive).and(files::remove(&archive))?;
    archives::pin(name, paths::RELEASES.as_ref())
}

/// Loads the DNS image of the current release into the runtime at `socket`.
pub fn load_dns(socket: &str) -> anyhow::Result<()> {
    let (runtime, archive) = (runtime::version(socket)?, format!("{}/kube-dns.tar", paths::RELEASES));
    dns_pods::image::write(&Path::new(paths::CURRENT).join("kube-dns"), archive.as_ref())?;
    let loaded = runtime::load_image(socket, archive.as_ref());
    loaded.with_context(|| format!("this node's DNS pod cannot start until you load {archive} into {runtime}"))?;
    files::remove(archive)?;
    archives::pin(dns_pods::image::NAME, paths::RELEASES.as_ref())
}

/// Pulls an add-on's image unless the runtime has it. Returns false if that fails.
pub fn is_present_or_pulled(socket: &str, name: &str) -> bool {
    RUNTIME.block_on(is_available(socket, name, ADD_ON_PULL_TIMEOUT)).unwrap_or(false)
}

/// Whether our `pause` may replace the image. It cannot replace a custom sandbox program, or match a digest.
fn is_pause(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|last| last.starts_with("pause:") && !last.contains('@'))
}

async fn is_available(socket: &str, name: &str, timeout: Duration) -> anyhow::Result<bool> {
    let (client, image) = (cri::Client::new(socket)?, Some(ImageSpec { image: name.to_owned(), ..Default::default() }));
    if client.image_status(ImageStatusRequest { image: image.clone(), verbose: false }).await?.image.is_some() {
        return Ok(true);
    }
    let pull = client.pull_image(PullImageRequest { image, ..Default::default() });
    Ok(tokio::time::timeout(timeout, pull).await.is_ok_and(|pulled| pulled.is_ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tagged_pause_image_is_replaced() {
        let names = ["a.test:5000/pause:3.10", "a.test/pause:3.10@sha256:00", "pause:5000/sandbox:1"];
        assert_eq!(names.map(is_pause), [true, false, false]);
    }
}
