//! Webhooks and policies from the `staticManifestsDir` of their admission plugins.
//!
//! Each directory is loaded as a whole. If any file is invalid, the server does not start, or a running server keeps
//! the previous content.

mod decode;
mod files;
mod metrics;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use apiserver_model::catalog::Catalog;
use arc_swap::ArcSwap;
use daemon::watch_file::Watch;
use features::Gate;
use futures::future::{self, BoxFuture};

use self::decode::{LoadedManifests, PluginKinds};
use self::metrics::ReloadMetrics;
use super::GROUP;
use crate::config::{AdmissionFlags, PluginName};

/// How often a directory is read without a notification, which finds changes behind symbolic links.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a notification, so that the steps in which an editor replaces a file are one change.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);

/// The manifest directories of all enabled plugins. The default has none.
#[derive(Default)]
pub struct Manifests {
    sources: Vec<ManifestSource>,
    /// Increases after each reload.
    generation: AtomicU64,
}

struct ManifestSource {
    directory: Arc<Directory>,
    loaded: ArcSwap<LoadedDirectory>,
}

struct Directory {
    path: PathBuf,
    kinds: PluginKinds,
}

#[derive(Default)]
struct LoadedDirectory {
    hash: String,
    contents: Arc<LoadedManifests>,
}

impl Manifests {
    /// Loads the directories that the admission configuration names.
    ///
    /// # Errors
    /// Fails if a directory is set while the feature gate is off, or if a directory or a file is invalid.
    pub async fn load(flags: &AdmissionFlags, catalog: &Catalog) -> anyhow::Result<Arc<Self>> {
        let mut sources = Vec::new();
        for (plugin, path) in flags.settings.manifest_dirs.iter().filter(|(plugin, _)| flags.is_enabled(*plugin)) {
            let source = ManifestSource::load(*plugin, path.clone(), catalog).await;
            sources.push(source.with_context(|| format!("invalid configuration of admission plugin {plugin:?}"))?);
        }
        Ok(Arc::new(Self { sources, generation: AtomicU64::new(0) }))
    }

    /// Registers the metrics, and returns the task that reloads directories when they change.
    pub fn watch(self: Arc<Self>, metrics: &daemon::metrics::Metrics) -> BoxFuture<'static, ()> {
        if self.sources.is_empty() {
            return Box::pin(future::ready(()));
        }
        let metrics = metrics.register(ReloadMetrics::register);
        for source in &self.sources {
            metrics.succeeded(source.directory.kinds.plugin, "", &source.loaded.load().hash);
        }
        Box::pin(async move {
            future::join_all(self.sources.iter().map(|source| self.reload(source, &metrics))).await;
        })
    }

    /// Returns a number that changes after [`Self::contents`] has.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(super) fn contents(&self, plugin: PluginName) -> Arc<LoadedManifests> {
        let source = self.sources.iter().find(|source| source.directory.kinds.plugin == plugin);
        source.map(|source| source.loaded.load().contents.clone()).unwrap_or_default()
    }

    async fn reload(&self, source: &ManifestSource, metrics: &ReloadMetrics) {
        let (plugin, path) = (source.directory.kinds.plugin, &*source.directory.path);
        let dir = path.display();
        let cannot_watch = |error: &std::io::Error| {
            tracing::warn!(?plugin, %dir, %error, "failed to watch admission manifests; polling them every minute");
        };
        let mut watch = Watch::new([path]).inspect_err(cannot_watch).ok();
        // After a failure, restoring the previous files counts as a successful reload.
        let mut has_failed = false;
        loop {
            let previous = source.loaded.load().hash.clone();
            let result = source.directory.clone().read((!has_failed).then(|| previous.clone())).await;
            has_failed = result.is_err();
            match result {
                Ok(None) => {}
                Ok(Some(loaded)) => {
                    let loaded = Arc::new(loaded);
                    source.loaded.store(loaded.clone());
                    self.generation.fetch_add(1, Ordering::Release);
                    metrics.succeeded(plugin, &previous, &loaded.hash);
                    tracing::info!(?plugin, %dir, hash = loaded.hash, "reloaded admission manifests");
                }
                Err(error) => {
                    metrics.failed(plugin);
                    let error = format!("{error:#}");
                    tracing::error!(?plugin, error, "failed to reload admission manifests; keeping the previous ones");
                }
            }
            let changed = async {
                match &mut watch {
                    Some(watch) => watch.changed().await,
                    None => future::pending().await,
                }
            };
            if let Ok(Err(error)) = tokio::time::timeout(POLL_INTERVAL, changed).await {
                cannot_watch(&error);
                watch = None;
            }
            tokio::time::sleep(DEBOUNCE_DELAY).await;
        }
    }
}

impl ManifestSource {
    async fn load(plugin: PluginName, path: PathBuf, catalog: &Catalog) -> anyhow::Result<Self> {
        let kinds = kinds(plugin, catalog).context("admission kinds are not registered")?;
        let gate = Gate::ManifestBasedAdmissionControlConfig;
        ensure!(
            kinds.main.features.is_on(gate),
            "staticManifestsDir requires the {} feature gate to be enabled",
            gate.name()
        );
        ensure!(path.is_absolute(), "staticManifestsDir must be an absolute path: {}", path.display());
        let directory = Arc::new(Directory { path, kinds });
        let loaded = directory.clone().read(None).await?.unwrap_or_default();
        tracing::info!(?plugin, dir = %directory.path.display(), hash = loaded.hash, "loaded admission manifests");
        Ok(Self { directory, loaded: ArcSwap::from_pointee(loaded) })
    }
}

impl Directory {
    /// Reads and compiles the manifests. Returns `None` if their hash is `known`.
    async fn read(self: Arc<Self>, known: Option<String>) -> anyhow::Result<Option<LoadedDirectory>> {
        let read = move || {
            let files = files::read(&self.path)?;
            let hash = files::hash(&files);
            if known.as_ref() == Some(&hash) {
                return Ok(None);
            }
            Ok(Some(LoadedDirectory { hash, contents: Arc::new(decode::decode_manifests(&self.kinds, &files)?) }))
        };
        tokio::task::spawn_blocking(read).await?
    }
}

fn kinds(plugin: PluginName, catalog: &Catalog) -> Option<PluginKinds> {
    let (main, binding) = match plugin {
        PluginName::MutatingAdmissionWebhook => ("mutatingwebhookconfigurations", None),
        PluginName::ValidatingAdmissionWebhook => ("validatingwebhookconfigurations", None),
        PluginName::MutatingAdmissionPolicy => ("mutatingadmissionpolicies", Some("mutatingadmissionpolicybindings")),
        PluginName::ValidatingAdmissionPolicy => {
            ("validatingadmissionpolicies", Some("validatingadmissionpolicybindings"))
        }
        _ => return None,
    };
    let find = |plural| catalog.find(GROUP, "v1", plural).cloned();
    Some(PluginKinds { plugin, main: find(main)?, binding: binding.and_then(find) })
}
