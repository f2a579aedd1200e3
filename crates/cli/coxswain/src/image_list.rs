//! `coxswain image list`: the images that the running nodes have.

use std::collections::BTreeMap;

use anyhow::Context as _;
use cri::v1::ListImagesRequest;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::images;

const SHORT_ID_LENGTH: usize = 12;

/// One name of an image. A name is listed twice if nodes have different images under it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedImage {
    name: String,
    id: String,
    size_bytes: u64,
    nodes: Vec<String>,
}

/// Lists loaded and pulled images, sorted by name.
pub fn list(cluster: &Cluster) -> anyhow::Result<Vec<ListedImage>> {
    let (runtime, mut all) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, BTreeMap::new());
    for node in images::running_nodes(cluster)? {
        let listed = runtime.block_on(async {
            let cri = cri::Client::new(&format!("unix://{}", node.containerd_socket().display()))?;
            anyhow::Ok(cri.list_images(ListImagesRequest::default()).await?.images)
        });
        for image in listed.with_context(|| format!("failed to list the images of {}", node.name))? {
            let names = [image.repo_tags, image.repo_digests].into_iter().find(|names| !names.is_empty());
            for name in names.unwrap_or_else(|| vec!["<none>".to_owned()]) {
                let new =
                    ListedImage { name: name.clone(), id: image.id.clone(), size_bytes: image.size, nodes: Vec::new() };
                all.entry((name, image.id.clone())).or_insert(new).nodes.push(node.name.clone());
            }
        }
    }
    Ok(all.into_values().collect())
}

pub fn table(all: &[ListedImage]) -> String {
    let row = |image: &ListedImage| {
        let id = image.id.trim_start_matches("sha256:").chars().take(SHORT_ID_LENGTH).collect();
        [inspect::escape(&image.name), id, indicatif::HumanBytes(image.size_bytes).to_string(), image.nodes.join(",")]
    };
    host_setup::table::render(["IMAGE", "ID", "SIZE", "NODES"], all.iter().map(row))
}
