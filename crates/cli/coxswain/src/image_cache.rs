//! The blobs of public images, which a host's nodes share through hard links.
//!
//! containerd skips the download of a blob whose file is in its content store, even if no image refers to it. It still
//! resolves every name at the registry, with the credentials of the pull. So each node gets links to all cached blobs,
//! and the cache can be deleted at any time. A failure here only means that an image is downloaded again.

mod private_registries;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use host_setup::files;
use host_setup::rest::each;
use kubelet_runtime::images::pull_records;
use serde_json::Value;

use self::private_registries::PrivateRegistries;
use crate::catalog::Catalog;
use crate::cluster::{Cluster, Node};
use crate::node_layout::{CONTAINERD_ROOT, CONTENT_STORE, KUBELET};
use crate::{data_dir, host, unit};

/// The blobs in the cache's directory. A release with another format must use another version in this path.
const BLOBS: &str = "v1/sha256";
/// The limit on manifests that containerd has too.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;
/// How deeply indexes can be nested.
const MAX_INDEX_DEPTH: u8 = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CTR_TIMEOUT: &str = "5s";

/// The host's cache, or the cluster's own if hard links cannot reach that.
fn cache_dir(cluster: &Cluster) -> PathBuf {
    let device = |path: &Path| path.ancestors().find_map(|dir| Some(dir.metadata().ok()?.dev()));
    let shared = Catalog::open().ok().map(|catalog| catalog.image_cache());
    shared.filter(|dir| device(dir) == device(&cluster.dir)).unwrap_or_else(|| cluster.dir.join(data_dir::IMAGE_CACHE))
}

fn node_blobs(node: &Node) -> PathBuf {
    node.dir.join(CONTAINERD_ROOT.on_host).join(CONTENT_STORE).join("blobs/sha256")
}

fn running_nodes(cluster: &Cluster) -> Vec<Node> {
    let mut nodes = cluster.nodes();
    nodes.retain(|node| unit::running(cluster, &node.unit_name("containerd")).is_some());
    nodes
}

/// The file name of a blob, if the digest is valid.
fn blob_name(digest: &str) -> Option<&str> {
    digest.strip_prefix("sha256:").filter(|hex| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// The names of an index or manifest and of the blobs that it refers to. A node has only those of its own platform.
fn image_blobs(digest: &str, depth: u8, read: &dyn Fn(&str) -> Option<Value>) -> BTreeSet<String> {
    let Some((name, manifest)) = blob_name(digest).and_then(|name| Some((name, read(name)?))) else {
        return BTreeSet::new();
    };
    let parts = each(&manifest["layers"]).chain([&manifest["config"]]);
    let mut all = BTreeSet::from_iter(parts.filter_map(|part| Some(blob_name(part["digest"].as_str()?)?.to_owned())));
    for child in each(&manifest["manifests"]).filter(|_| depth < MAX_INDEX_DEPTH) {
        all.extend(image_blobs(child["digest"].as_str().unwrap_or_default(), depth + 1, read));
    }
    all.insert(name.to_owned());
    all
}

/// Links the blobs that are in `from` and not in `to`.
fn link(names: impl IntoIterator<Item = impl AsRef<Path>>, from: &Path, to: &Path) -> anyhow::Result<()> {
    let is_skipped = |error: &io::Error| matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound);
    let link = |name: &Path| fs::hard_link(from.join(name), to.join(name)).err().filter(|error| !is_skipped(error));
    let error = names.into_iter().find_map(|name| link(name.as_ref()));
    error.map_or(Ok(()), Err).with_context(|| format!("failed to link {} to {}", from.display(), to.display()))
}

/// Adds the images that a node has pulled without credentials to the cache.
fn add_images(cluster: &Cluster, node: &Node, cache: &Path) -> anyhow::Result<()> {
    let (pulled, blobs) = (pull_records::anonymous_pulls(&node.dir.join(KUBELET.on_host)), node_blobs(node));
    let private = PrivateRegistries::update(cluster, node)?;
    let read = |name: &str| {
        let file = fs::File::open(blobs.join(name)).ok()?;
        serde_json::from_reader(io::BufReader::new(file.take(MAX_MANIFEST_BYTES))).ok()
    };
    let public = pulled.iter().filter(|image| !private.contains(image)).filter_map(|image| image.split_once('@'));
    let names = BTreeSet::from_iter(public.flat_map(|(_, digest)| image_blobs(digest, 0, &read)));
    if !names.is_empty() {
        files::private_dir(cache)?;
        fs::create_dir_all(cache.join(BLOBS))?;
    }
    link(names, &blobs, &cache.join(BLOBS))
}

/// Adds the running nodes' public images to the cache, and gives these nodes all cached blobs.
fn sync(cluster: &Cluster) -> anyhow::Result<()> {
    let (cache, nodes) = (cache_dir(cluster), running_nodes(cluster));
    nodes.iter().try_for_each(|node| add_images(cluster, node, &cache))?;
    // The stand-in images of `hack/up` are for tests, which must see real pulls.
    for node in nodes.iter().filter(|_| !cluster.test_registry) {
        let cached = fs::read_dir(cache.join(BLOBS)).into_iter().flatten().flatten();
        link(cached.map(|blob| blob.file_name()), &cache.join(BLOBS), &node_blobs(node))?;
    }
    Ok(())
}

/// Makes a node's containerd delete the blobs that none of its images uses. It looks for those only after its garbage
/// collector has deleted a blob that it knows, so this adds an empty one.
fn release_unused(node: &Node) -> anyhow::Result<()> {
    let (socket, id) = (node.containerd_socket(), format!("coxswain-{}", jiff::Timestamp::now().as_microsecond()));
    let options = ["--address", &socket.to_string_lossy(), "--timeout", CTR_TIMEOUT, "--connect-timeout", CTR_TIMEOUT];
    let commands = [["content", "ingest", "--"], ["leases", "create", "--id"], ["leases", "delete", "--sync"]];
    commands.iter().try_for_each(|command| host::run("ctr", &[&options[..], command, &[&id]].concat()).map(drop))
}

fn warn_on_failure(result: anyhow::Result<()>) {
    result.unwrap_or_else(|error| eprintln!("warning: failed to share images: {error:#}"));
}

/// Gives a starting node the cached blobs. Call it after the imports, and before the kubelet starts.
pub fn attach(cluster: &Cluster, node: &Node) {
    // An import leaves garbage, whose collection would delete the new links.
    let collected = if files::is_empty(cache_dir(cluster).join(BLOBS)) { Ok(()) } else { release_unused(node) };
    warn_on_failure(collected.and(sync(cluster)));
}

/// Adds the latest pulls to the cache, before the nodes stop.
pub fn save_pulls(cluster: &Cluster) {
    let cache = cache_dir(cluster);
    warn_on_failure(running_nodes(cluster).iter().try_for_each(|node| add_images(cluster, node, &cache)));
}

/// Removes the cached blobs that the nodes do not use, so that backups and snapshots of the cluster exclude them.
pub fn detach(cluster: &Cluster) {
    if !files::is_empty(cache_dir(cluster).join(BLOBS)) {
        warn_on_failure(running_nodes(cluster).iter().try_for_each(release_unused));
    }
}

/// Deletes the cache, and the running nodes' links to it. Their supervisors then add the images that they have again.
pub fn prune() -> anyhow::Result<()> {
    let catalog = Catalog::open()?;
    let clusters = catalog.clusters();
    let own = clusters.iter().map(|cluster| cluster.dir.join(data_dir::IMAGE_CACHE));
    own.chain([catalog.image_cache()]).try_for_each(files::remove)?;
    clusters.iter().flat_map(running_nodes).try_for_each(|node| release_unused(&node))
}

/// The modification times of the directories that [`sync`] reads.
fn modification_times(cluster: &Cluster) -> Vec<Option<SystemTime>> {
    let of_node = |node: Node| [pull_records::directory(&node.dir.join(KUBELET.on_host)), node_blobs(&node)];
    let dirs = cluster.nodes().into_iter().flat_map(of_node).chain([cache_dir(cluster).join(BLOBS)]);
    dirs.map(|dir| dir.metadata().and_then(|found| found.modified()).ok()).collect()
}

/// Starts the supervisor's thread that shares images as nodes pull them. It ends with the process.
pub fn spawn_sync_thread(cluster: &Cluster, log: fn(&str)) {
    let dir = cluster.dir.clone();
    std::thread::spawn(move || {
        let mut synced = Vec::new();
        loop {
            std::thread::sleep(POLL_INTERVAL);
            // Commands may have added nodes since the supervisor started.
            let Ok(Some(cluster)) = Cluster::load(&dir) else { continue };
            let times = modification_times(&cluster);
            if times != synced {
                sync(&cluster).unwrap_or_else(|error| log(&format!("failed to share images: {error:#}")));
                synced = times;
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn descriptor(digit: &str) -> Value {
        json!({"digest": format!("sha256:{}", digit.repeat(64))})
    }

    #[test]
    fn an_image_has_the_blobs_of_its_platform_and_no_other_paths() {
        let read = |name: &str| match &name[..1] {
            "1" => Some(json!({"manifests": [descriptor("1"), descriptor("2"), descriptor("f")]})),
            "2" => Some(json!({"config": descriptor("3"), "layers": [descriptor("4"), {"digest": "sha256:../x"}]})),
            _ => None,
        };
        let found = image_blobs(&format!("sha256:{}", "1".repeat(64)), 0, &read);
        assert_eq!(found, ["1", "2", "3", "4"].map(|digit| digit.repeat(64)).into());
    }

    #[test]
    fn format_1_is_written_from_the_kubelets_records() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let cluster = Cluster { dir: dir.path().into(), nodes: 1, ..Cluster::default() };
        let (node, cache, [public, private]) =
            (cluster.node(1), dir.path().join("c"), ["1", "2"].map(|d| d.repeat(64)));
        let records = node.dir.join("kubelet/image_manager/plugins/pulled");
        let anonymous = json!({"proofs": [], "anonymous_digests": [format!("a.test/b@sha256:{public}")]});
        files::write(&records.join("a.json"), &anonymous.to_string(), files::PRIVATE)?;
        files::write(&records.join("b.json"), r#"{"proofs": [["a.test/c", ""]]}"#, files::PRIVATE)?;
        for name in [&public, &private] {
            files::write(&node_blobs(&node).join(name), "{}", files::PRIVATE)?;
        }
        add_images(&cluster, &node, &cache)?;
        assert_eq!([public, private].map(|name| cache.join("v1/sha256").join(name).exists()), [true, false]);
        Ok(())
    }
}
