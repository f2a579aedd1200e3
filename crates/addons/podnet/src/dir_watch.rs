//! Waits for changes to the files of a directory.

use std::path::Path;
use std::time::Duration;

use daemon::watch_file::Watch;

const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// The directory is polled at this interval if the host has run out of inotify instances.
const POLL_PERIOD: Duration = Duration::from_millis(100);

pub struct DirWatch(Option<Watch>);

impl DirWatch {
    /// Creates the directory if it is missing.
    pub fn new(dir: &Path) -> Self {
        let watch = std::fs::create_dir_all(dir).and_then(|()| Watch::new([dir]));
        if let Err(error) = &watch {
            tracing::warn!(%error, dir = %dir.display(), "failed to watch a directory; polling it instead");
        }
        Self(watch.ok())
    }

    /// Returns when the directory should be read again. Cancellation loses no change.
    pub async fn changed(&mut self) {
        let Some(watch) = &mut self.0 else { return tokio::time::sleep(POLL_PERIOD).await };
        if let Ok(Err(error)) = tokio::time::timeout(RESYNC_PERIOD, watch.changed()).await {
            tracing::warn!(%error, "failed to watch a directory; polling it instead");
            self.0 = None;
        }
    }
}
