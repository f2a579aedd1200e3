//! A value built from a configuration file, and rebuilt when the file changes. An invalid file is rejected, and the
//! previous value stays in effect.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use daemon::watch_file::Watch;

use crate::metrics::{ReloadMetrics, sha256};

/// The versions of `apiserver.config.k8s.io`, which are equivalent.
pub const VERSIONS: &[&str] =
    &["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub trait Configuration: Send + Sync + 'static {
    /// The name of the configuration in metric names.
    const METRIC_NAME_PART: &str;

    /// Checks that the services the value depends on are available. A new value takes effect only once they are.
    fn check_dependencies(&self) -> impl Future<Output = Result<(), String>> + Send {
        async { Ok(()) }
    }
}

pub struct Reloadable<T>(Arc<ArcSwap<T>>);

impl<T: Configuration> Reloadable<T> {
    pub fn fixed(value: T) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(value)))
    }

    /// Loads the file and starts watching it. Needs a runtime.
    pub fn file(
        path: &Path,
        metrics: &daemon::metrics::Metrics,
        make: impl Fn(&Path) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let watch = Watch::new([path]).with_context(|| format!("cannot watch {}", path.display()))?;
        let (seen, reloads) = (digest(path), metrics.register(|all| ReloadMetrics::register(all, T::METRIC_NAME_PART)));
        let this = Self::fixed(make(path).with_context(|| path.display().to_string())?);
        reloads.set_active_digest(&seen);
        let follower = Reloader { path: path.to_owned(), seen, reloads, current: Arc::downgrade(&this.0) };
        tokio::spawn(follower.run(watch, make));
        Ok(this)
    }

    pub fn get(&self) -> Arc<T> {
        self.0.load_full()
    }
}

struct Reloader<T> {
    path: PathBuf,
    /// The digest of the last contents read, whether or not they were valid.
    seen: String,
    reloads: ReloadMetrics,
    current: Weak<ArcSwap<T>>,
}

impl<T: Configuration> Reloader<T> {
    async fn run(mut self, mut watch: Watch, make: impl Fn(&Path) -> anyhow::Result<T>) {
        // A valid configuration whose dependencies are not available yet.
        let mut waiting = None;
        loop {
            tokio::select! {
                changed = watch.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_INTERVAL), if waiting.is_some() => {}
            }
            let (Some(current), now) = (self.current.upgrade(), digest(&self.path)) else { return };
            let is_new = std::mem::replace(&mut self.seen, now.clone()) != now;
            if is_new {
                waiting = make(&self.path).inspect_err(|error| self.record_rejection(&format!("{error:#}"))).ok();
            }
            let Some(next) = waiting.take() else { continue };
            match next.check_dependencies().await {
                // The file has changed again during the check.
                Ok(()) if digest(&self.path) != now => waiting = Some(next),
                Ok(()) => {
                    current.store(Arc::new(next));
                    self.reloads.succeeded(&now);
                    tracing::info!(file = %self.path.display(), "reloaded configuration file");
                }
                Err(error) => {
                    is_new.then(|| self.record_rejection(&error));
                    waiting = Some(next);
                }
            }
        }
    }

    fn record_rejection(&self, error: &str) {
        self.reloads.failed();
        tracing::error!(
            file = %self.path.display(),
            error,
            "failed to reload configuration file; keeping the previous configuration"
        );
    }
}

fn digest(path: &Path) -> String {
    sha256(&std::fs::read(path).unwrap_or_default())
}

/// Reads a file. The error names its path.
pub fn read(file: impl AsRef<Path>) -> anyhow::Result<Vec<u8>> {
    let file = file.as_ref();
    std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}
