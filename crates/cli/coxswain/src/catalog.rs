//! Cluster names. Each user has a directory with one entry per cluster: its data directory, or a link to it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::cluster::Cluster;
use crate::host;
use crate::names::{DEFAULT_DIR, DEFAULT_NAME, name_for, parse_name, resolve};
use crate::reservation::Reservations;

const ROOT_CATALOG: &str = "/var/lib/coxswain.d";

// The flags that select a cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Selector {
    /// Name of the cluster [default: default]
    #[arg(long, global = true, value_parser = parse_name)]
    pub name: Option<String>,
    /// Data directory of the cluster [default: below /var/lib for root, below ~/.local/state for other users]
    #[arg(long, global = true)]
    pub dir: Option<PathBuf>,
}

impl Selector {
    /// The directory of the selected cluster, which need not exist. Fails if the name and the directory disagree.
    pub fn directory(&self) -> anyhow::Result<PathBuf> {
        let Some(dir) = &self.dir else {
            return Ok(resolve(&Catalog::open()?.directory(self.name.as_deref().unwrap_or(DEFAULT_NAME))));
        };
        let dir = resolve(&std::path::absolute(dir).context("invalid --dir")?);
        if let (Some(name), Some(cluster)) = (&self.name, Cluster::load(&dir)?) {
            let (shown, actual) = (dir.display(), cluster.name);
            ensure!(actual == *name, "the cluster in {shown} is named {actual}, not {name}; pass only --dir or --name");
        }
        Ok(dir)
    }

    /// Reads the selected cluster's record. Fails if there is no such cluster.
    pub fn load(&self) -> anyhow::Result<Cluster> {
        let dir = self.directory()?;
        Cluster::load(&dir)?.with_context(|| self.not_found(&dir))
    }

    /// The message for a selected cluster that does not exist in its directory `dir`.
    pub(crate) fn not_found(&self, dir: &Path) -> String {
        if self.dir.is_some() {
            return not_found(dir);
        }
        let others = Vec::from_iter(Catalog::open().iter().flat_map(Catalog::clusters).map(|cluster| cluster.name));
        let fix = match &self.name {
            _ if !others.is_empty() => format!("pass --name with one of: {}", others.join(", ")),
            Some(name) => format!("create it with `coxswain up --name {name}`"),
            None => "create it with `coxswain up`".to_owned(),
        };
        format!("there is no cluster named {}; {fix}{}", self.name.as_deref().unwrap_or(DEFAULT_NAME), sudo_hint())
    }

    /// Like [`Self::load`], and locks the cluster until the returned file is dropped.
    pub fn lock(&self) -> anyhow::Result<(Cluster, fs::File)> {
        let lock = Cluster::lock(&self.load()?.dir)?;
        Ok((self.load()?, lock))
    }
}

/// The message for a directory that holds no cluster.
pub(crate) fn not_found(dir: &Path) -> String {
    format!("there is no cluster in {}; see `coxswain list`{}", dir.display(), sudo_hint())
}

fn sudo_hint() -> &'static str {
    if host::is_root() { "" } else { " (use sudo for clusters that were created with sudo)" }
}

/// The current user's directory of clusters.
#[derive(Debug)]
pub(crate) struct Catalog(PathBuf);

impl Catalog {
    pub fn open() -> anyhow::Result<Self> {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let dir = variable("COXSWAIN_HOME")
            .or_else(|| host::is_root().then(|| ROOT_CATALOG.into()))
            .or_else(|| Some(variable("XDG_STATE_HOME")?.join("coxswain")))
            .or_else(|| Some(variable("HOME")?.join(".local/state/coxswain")));
        Ok(Self(std::path::absolute(dir.context("HOME is not set; pass --dir, or set COXSWAIN_HOME")?)?))
    }

    /// The directory of the images that the clusters share. Its name is not valid for a cluster.
    pub(crate) fn image_cache(&self) -> PathBuf {
        self.0.join(crate::data_dir::IMAGE_CACHE)
    }

    fn is_roots(&self) -> bool {
        self.0 == Path::new(ROOT_CATALOG)
    }

    fn directory(&self, name: &str) -> PathBuf {
        let entry = self.0.join(name);
        if let Ok(target) = fs::read_link(&entry) {
            return self.0.join(target);
        }
        // Clusters of format version 1 have no catalog entry, so search the reservations too.
        let unlisted = self.reserved_directories().into_iter().find(|dir| name_for(dir) == name);
        unlisted.unwrap_or_else(|| if name == DEFAULT_NAME && self.is_roots() { DEFAULT_DIR.into() } else { entry })
    }

    fn reserved_directories(&self) -> Vec<PathBuf> {
        if self.is_roots() { Reservations::default().directories() } else { Vec::new() }
    }

    /// Fails if a cluster in another directory has the name.
    pub(crate) fn check_unused(&self, name: &str, dir: &Path) -> anyhow::Result<()> {
        let other = resolve(&self.directory(name));
        let is_taken = other != dir && other.join(crate::cluster::RECORD_FILE).exists();
        ensure!(!is_taken, "a cluster named {name} already exists in {}; choose another --name", other.display());
        Ok(())
    }

    pub(crate) fn register(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let entry = self.0.join(&cluster.name);
        if resolve(&entry) == cluster.dir {
            return Ok(());
        }
        self.check_unused(&cluster.name, &cluster.dir)?;
        if entry.is_symlink() {
            fs::remove_file(&entry)?;
        }
        let linked = fs::create_dir_all(&self.0).and_then(|()| std::os::unix::fs::symlink(&cluster.dir, &entry));
        linked.with_context(|| format!("failed to create {}", entry.display()))
    }

    pub(crate) fn unregister(&self, cluster: &Cluster) {
        let entry = self.0.join(&cluster.name);
        if fs::read_link(&entry).is_ok_and(|target| target == cluster.dir) {
            let _ = fs::remove_file(entry);
        }
    }

    /// All clusters, sorted by name. Prints a warning for each record that cannot be read.
    pub fn clusters(&self) -> Vec<Cluster> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| resolve(&entry.path()));
        let dirs: BTreeSet<PathBuf> = entries.chain(self.reserved_directories()).filter(|dir| dir.is_dir()).collect();
        let load = |dir: &PathBuf| Cluster::load(dir).inspect_err(|error| eprintln!("warning: {error:#}")).ok()?;
        let mut all: Vec<Cluster> = dirs.iter().filter_map(load).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }
}
