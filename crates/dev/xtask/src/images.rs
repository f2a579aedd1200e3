//! The images of a development cluster: our `pause`, and test images made from Debian's static busybox and a small
//! server. They are built reproducibly and without network access.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use coxswain::images::{import, pause_image, static_binary};
use coxswain::oci::{BlobStore, Image, LayerEntry};

pub(crate) const USER_IMAGE: &str = "busybox:1.36";
pub(crate) const WEB_IMAGE: &str = "coxswain/web:v1";
const BUSYBOX: &str = "/bin/busybox";
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Builds the images that are missing in `out`. `bin` holds the static binaries `pause` and `web`.
pub fn build_missing_images(root: &Path, bin: &Path, out: &Path) -> anyhow::Result<()> {
    let rebuild = || format!("run {}/hack/images to build the images", root.display());
    let web = static_binary(&bin.join("web")).with_context(rebuild)?;
    // The scripts in hack/ set this variable if the host's busybox is dynamically linked.
    let program = std::env::var("COXSWAIN_BUSYBOX").unwrap_or_else(|_| BUSYBOX.to_owned());
    let busybox = static_binary(program.as_ref()).with_context(rebuild)?;
    let mut store = BlobStore::create(&out.join("oci"))?;
    store.add(&pause_image(bin)?)?;
    let userland = busybox_rootfs(busybox, &applets(&program)?);
    for tag in ["1.36", "latest"] {
        store.add(&busybox_image(tag, &userland))?;
    }
    for tag in ["v1", "v2"] {
        store.add(&web_image(tag, &userland, &web))?;
    }
    store.write_index()
}

/// Imports the image that the benchmark's pod runs.
pub(crate) fn import_user(images: &Path, socket: &Path) -> anyhow::Result<()> {
    import(&images.join("busybox-1.36.tar"), socket)
}

fn applets(busybox: &str) -> anyhow::Result<Vec<String>> {
    let output =
        Command::new(busybox).arg("--list-full").output().with_context(|| format!("failed to run {busybox}"))?;
    let text = String::from_utf8(output.stdout).context("busybox lists its applets in ASCII")?;
    Ok(text.lines().filter(|l| *l != "bin/busybox").map(ToOwned::to_owned).collect())
}

fn file(path: &str, mode: u32, data: impl Into<Vec<u8>>) -> LayerEntry {
    LayerEntry::File { path: path.to_owned(), mode, data: data.into() }
}

fn dir(path: &str, mode: u32) -> LayerEntry {
    LayerEntry::Dir { path: path.to_owned(), mode }
}

/// Returns a root file system with every applet linked to busybox.
fn busybox_rootfs(busybox: Vec<u8>, applets: &[String]) -> Vec<LayerEntry> {
    let mut entries: BTreeMap<String, LayerEntry> = BTreeMap::new();
    for (path, mode) in [
        ("bin", 0o755),
        ("etc", 0o755),
        ("home", 0o755),
        ("root", 0o700),
        ("sbin", 0o755),
        ("tmp", 0o1777),
        ("usr", 0o755),
        ("usr/bin", 0o755),
        ("usr/sbin", 0o755),
        ("var", 0o755),
        ("var/tmp", 0o1777),
        ("www", 0o755),
    ] {
        entries.insert(path.to_owned(), dir(path, mode));
    }
    for applet in applets {
        entries.insert(applet.clone(), LayerEntry::Link { path: applet.clone(), target: "/bin/busybox".to_owned() });
    }
    let passwd = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n";
    entries.insert("etc/passwd".to_owned(), file("etc/passwd", 0o644, passwd));
    entries.insert("etc/group".to_owned(), file("etc/group", 0o644, "root:x:0:\nnogroup:x:65534:\n"));
    entries.insert("bin/busybox".to_owned(), file("bin/busybox", 0o755, busybox));
    entries.into_values().collect()
}

fn busybox_image(tag: &str, userland: &[LayerEntry]) -> Image {
    Image {
        repository: "library/busybox".to_owned(),
        tag: tag.to_owned(),
        name: format!("docker.io/library/busybox:{tag}"),
        layers: vec![userland.to_vec()],
        entrypoint: vec![],
        cmd: vec!["sh".to_owned()],
        env: vec![PATH.to_owned()],
    }
}

fn web_image(tag: &str, userland: &[LayerEntry], web: &[u8]) -> Image {
    Image {
        repository: "coxswain/web".to_owned(),
        tag: tag.to_owned(),
        name: format!("docker.io/coxswain/web:{tag}"),
        layers: vec![userland.to_vec(), vec![file("web", 0o755, web)]],
        entrypoint: vec!["/web".to_owned()],
        cmd: vec![],
        env: vec![PATH.to_owned(), format!("VERSION={tag}")],
    }
}
