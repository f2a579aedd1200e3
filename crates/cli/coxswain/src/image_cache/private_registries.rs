//! The registries for which a node's containerd has or had credentials of its own.
//!
//! containerd adds those to pulls that the kubelet records as anonymous. The list is saved, because the images stay
//! when the credentials are removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use host_setup::files;
use host_setup::registry_syntax::{endpoint, raw_host_port};

use crate::cluster::{Cluster, Node};
use crate::node_layout::REGISTRIES;
use crate::registries::{HEADER, Registry};

/// The file in the node's directory, with one registry or [`ALL`] on each line.
const FILE: &str = "private-registries";
const ALL: &str = "*";

pub struct PrivateRegistries(BTreeSet<String>);

impl PrivateRegistries {
    /// Adds the registries of the current settings to the node's list.
    pub fn update(cluster: &Cluster, node: &Node) -> anyhow::Result<Self> {
        let file = node.dir.join(FILE);
        let saved = BTreeSet::from_iter(files::read(&file)?.unwrap_or_default().lines().map(str::to_owned));
        let mut all = &saved | &with_credentials(&cluster.settings.registries);
        all.extend(has_user_files(&node.dir.join(REGISTRIES.on_host)).then(|| ALL.to_owned()));
        if all != saved {
            files::write(&file, &String::from_iter(all.iter().flat_map(|host| [host, "\n"])), files::PRIVATE)?;
        }
        Ok(Self(all))
    }

    /// Whether a fully qualified image name is in one of the registries.
    pub fn contains(&self, image: &str) -> bool {
        self.0.contains(ALL) || self.0.contains(endpoint(image.split('/').next().unwrap_or_default()))
    }
}

/// The registries that have a login, or a mirror with one.
fn with_credentials(registries: &BTreeMap<String, Registry>) -> BTreeSet<String> {
    let logins = registries.iter().filter(|(_, registry)| registry.username.is_some());
    let logins = BTreeSet::from_iter(logins.map(|(host, _)| endpoint(host)));
    let is_private = |(host, registry): &(&String, &Registry)| {
        logins.contains(endpoint(host)) || registry.mirrors.iter().any(|url| logins.contains(raw_host_port(url)))
    };
    registries.iter().filter(is_private).map(|(host, _)| endpoint(host).to_owned()).collect()
}

/// Whether `certs.d` has files that `up` did not write. They can hold client certificates, headers and other mirrors.
fn has_user_files(dir: &Path) -> bool {
    let children = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_generated =
        |file: &Path| file.ends_with("ca.crt") || files::text(file).is_ok_and(|it| it.starts_with(HEADER));
    children(dir).any(|host| children(&host).any(|file| !is_generated(&file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_stays_private_after_its_credentials_are_removed() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let plain = Cluster { dir: dir.path().into(), nodes: 1, ..Cluster::default() };
        let (mut with_logins, node) = (plain.clone(), plain.node(1));
        with_logins.settings.registries = serde_json::from_value(serde_json::json!({
            "index.docker.io": {"username": "me"}, "m.test:1": {"username": "me"},
            "a.test": {"mirrors": ["https://m.test:1/v2/x"]}, "b.test": {"mirrors": ["https://n.test"]}}))?;
        let check = |cluster| {
            let private = PrivateRegistries::update(cluster, &node)?;
            anyhow::Ok(["docker.io/library/x", "a.test/x", "b.test/x"].map(|image| private.contains(image)))
        };
        assert_eq!([check(&with_logins)?, check(&plain)?], [[true, true, false]; 2]);
        assert_eq!(files::text(node.dir.join("private-registries"))?, "a.test\nm.test:1\nregistry-1.docker.io\n");
        files::write(&node.dir.join("certs.d/b.test/client.key"), "", files::PRIVATE)?;
        assert_eq!(check(&plain)?, [true; 3]);
        Ok(())
    }
}
