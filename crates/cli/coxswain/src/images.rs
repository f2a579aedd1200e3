//! Puts images into the nodes: the sandbox image, and those of `coxswain image load`.
//!
//! Loaded archives stay in the cluster's directory, so that a node that starts later gets them too.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};

use crate::cluster::{Cluster, Node};
use crate::node_layout::PAUSE_IMAGE;
use crate::oci::{BlobStore, Image, LayerEntry};
use crate::steps::Steps;
use crate::{host, image_archive, unit};

/// The directory of loaded archives. Each is named `SEQUENCE-HASH.tar`, after the hash of its image names.
const LOADED: &str = "images/loaded";
const DNS_ARCHIVE: &str = "images/kube-dns.tar";

/// Reads a program that must run without shared libraries. Fails if it is dynamically linked.
pub fn static_binary(path: &Path) -> anyhow::Result<Vec<u8>> {
    let data = fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
    let file = elf::ElfBytes::<elf::endian::AnyEndian>::minimal_parse(&data).ok();
    let segments = file.and_then(|file| file.segments());
    let is_static = segments.is_some_and(|all| all.iter().all(|segment| segment.p_type != elf::abi::PT_INTERP));
    ensure!(is_static, "{} is not a statically linked program", path.display());
    Ok(data)
}

/// The sandbox image, made from the `pause` program in `bin`.
pub fn pause_image(bin: &Path) -> anyhow::Result<Image> {
    let data = static_binary(&bin.join("pause")).context("pause must be built by hack/up or hack/package")?;
    Ok(Image {
        repository: "pause".to_owned(),
        tag: "3.10".to_owned(),
        name: PAUSE_IMAGE.to_owned(),
        layers: vec![vec![LayerEntry::File { path: "pause".to_owned(), mode: 0o755, data }]],
        entrypoint: vec!["/pause".to_owned()],
        cmd: Vec::new(),
        env: vec![format!("PATH={}", host::SYSTEM_PATH)],
    })
}

/// Writes the archive of the sandbox image, so that a cluster starts without a registry.
pub(crate) fn build_pause(cluster: &Cluster) -> anyhow::Result<()> {
    BlobStore::create(&cluster.dir.join("images/oci"))?.add(&pause_image(&cluster.bin)?)
}

/// Writes the archive of the DNS pods' image, if the cluster has such pods.
pub(crate) fn build_dns(cluster: &Cluster) -> anyhow::Result<()> {
    if !cluster.has_dns_pods() {
        return Ok(());
    }
    host_setup::dns_pods::image::write(&cluster.bin.join("kube-dns"), &cluster.dir.join(DNS_ARCHIVE))
}

/// Imports an archive into the containerd that listens on `socket`.
pub fn import(archive: &Path, socket: &Path) -> anyhow::Result<()> {
    let (archive, socket) = (archive.to_string_lossy(), socket.to_string_lossy());
    host::run("ctr", &["--address", &socket, "--namespace", "k8s.io", "images", "import", &archive]).map(drop)
}

/// The loaded archives with their sequence numbers, oldest first.
fn loaded_archives(cluster: &Cluster) -> Vec<(u64, PathBuf)> {
    let numbered =
        |entry: fs::DirEntry| Some((entry.file_name().to_str()?.split_once('-')?.0.parse().ok()?, entry.path()));
    let mut all =
        Vec::from_iter(fs::read_dir(cluster.dir.join(LOADED)).into_iter().flatten().flatten().filter_map(numbered));
    all.sort();
    all
}

/// Imports the built-in images, and the loaded archives that a node does not have yet.
pub(crate) fn sync(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    import(&cluster.dir.join("images/pause-3.10.tar"), &node.containerd_socket())?;
    if cluster.has_dns_pods() {
        import(&cluster.dir.join(DNS_ARCHIVE), &node.containerd_socket())?;
    }
    let last: u64 = fs::read_to_string(import_checkpoint_path(node)).unwrap_or_default().parse().unwrap_or(0);
    for (sequence, archive) in loaded_archives(cluster).into_iter().filter(|(sequence, _)| *sequence > last) {
        import(&archive, &node.containerd_socket())?;
        fs::write(import_checkpoint_path(node), sequence.to_string())?;
    }
    Ok(())
}

/// The file that holds the sequence number of the last archive that a node has imported.
fn import_checkpoint_path(node: &Node) -> PathBuf {
    node.dir.join("last-loaded-image")
}

/// The nodes whose containerd is running. Fails if there is none.
pub(crate) fn running_nodes(cluster: &Cluster) -> anyhow::Result<Vec<Node>> {
    ensure!(cluster.has_nodes(), "cluster {} is control-plane-only, so it runs no images", cluster.name);
    let mut nodes = cluster.nodes();
    nodes.retain(|node| unit::running(cluster, &node.unit_name("containerd")).is_some());
    ensure!(!nodes.is_empty(), "no node is running; start the cluster with `{}`", cluster.command_hint("up"));
    Ok(nodes)
}

/// Loads archives or local images into all nodes, and returns the image names.
pub(crate) fn load(cluster: &Cluster, sources: &[String], tag: Option<&str>) -> anyhow::Result<Vec<String>> {
    ensure!(tag.is_none() || sources.len() == 1, "--tag names one image; load the sources one at a time");
    let nodes = running_nodes(cluster)?;
    let (mut steps, mut all) = (Steps::new(2 * sources.len()), Vec::new());
    let incoming = cluster.dir.join(LOADED).join("incoming");
    for source in sources {
        let read =
            steps.step(&format!("read {source}"), cluster, &[], || copy_verified_archive(source, &incoming, tag));
        let result = read.and_then(|names| {
            steps.step("import into the nodes", cluster, &[], || distribute(cluster, &nodes, &incoming, &names))?;
            Ok(names)
        });
        host_setup::files::remove(&incoming)?;
        all.extend(result?);
    }
    Ok(all)
}

/// Copies a source to `incoming` as a verified archive, and returns its image names.
fn copy_verified_archive(source: &str, incoming: &Path, tag: Option<&str>) -> anyhow::Result<Vec<String>> {
    host_setup::files::write(incoming, "", host_setup::files::PRIVATE)?;
    let output = &mut fs::File::create(incoming)?;
    if source == "-" {
        return image_archive::copy(&mut std::io::stdin(), output, tag);
    }
    let looks_like_path =
        source.starts_with(['/', '.', '-']) || [".tar", ".gz", ".tgz"].iter().any(|end| source.ends_with(end));
    if looks_like_path || Path::new(source).is_file() {
        ensure!(!Path::new(source).is_dir(), "it is a directory; pack an OCI layout with `tar -C DIR -cf image.tar .`");
        return image_archive::copy(&mut fs::File::open(source)?, output, tag);
    }
    let has_image = |engine: &&str| host::run(engine, &["image", "inspect", source]).is_ok();
    let engine = ["docker", "podman"].into_iter().find(has_image).context(
        "there is no such file, and neither Docker nor Podman has such an image; for a rootless engine, run \
         `podman save IMAGE | sudo coxswain image load -`",
    )?;
    let mut save = Command::new(engine).args(["save", source]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let names = image_archive::copy(&mut save.stdout.take().context("no output")?, output, tag);
    ensure!(save.wait()?.success() || names.is_err(), "`{engine} save` failed");
    names
}

fn distribute(cluster: &Cluster, nodes: &[Node], incoming: &Path, names: &[String]) -> anyhow::Result<()> {
    nodes.iter().try_for_each(|node| import(incoming, &node.containerd_socket()))?;
    let (earlier, suffix) =
        (loaded_archives(cluster), format!("-{}.tar", hex::encode(&Sha256::digest(names.join(" "))[..8])));
    let sequence = earlier.last().map_or(1, |(last, _)| last + 1);
    fs::File::open(incoming)?.sync_all()?;
    fs::rename(incoming, incoming.with_file_name(format!("{sequence}{suffix}")))?;
    nodes.iter().try_for_each(|node| fs::write(import_checkpoint_path(node), sequence.to_string()))?;
    let mut replaced = earlier.into_iter().filter(|(_, archive)| archive.to_string_lossy().ends_with(&suffix));
    replaced.try_for_each(|(_, archive)| host_setup::files::remove(archive))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_dynamically_linked_program_is_refused() {
        let error = super::static_binary("/usr/bin/env".as_ref()).expect_err("it needs libc");
        assert!(error.to_string().contains("not a statically linked"), "{error}");
    }
}
