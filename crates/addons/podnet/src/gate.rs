//! Makes the creation of pod sandboxes fail unless kube-podnet is running and enforces policies or encryption.
//!
//! The CNI configuration outlasts the daemon and a reboot. It therefore names a `resolvConf` file, without which the
//! host-local plugin fails ADD but not DEL. That file is empty, and is reached by a symlink through a file descriptor
//! of this process, so the kernel closes the gate however the process exits.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

/// Users see this name in the `FailedCreatePodSandBox` Event.
const READY_LINK_NAME: &str = "kube-podnet-is-ready";
const EMPTY_FILE: &str = ".kube-podnet-gate";
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Returns the symlink's path, which the CNI configuration names as its `resolvConf` file.
pub fn path(state_dir: &Path) -> PathBuf {
    state_dir.join(READY_LINK_NAME)
}

pub struct SandboxGate {
    state_dir: PathBuf,
    /// The descriptor that the symlink goes through. It is the directory and not the file, so that the link does not
    /// resolve if another process reuses our PID.
    open_dir: Option<File>,
}

impl SandboxGate {
    pub fn closed(state_dir: &Path) -> Self {
        Self { state_dir: state_dir.to_owned(), open_dir: None }
    }

    pub fn set_open(&mut self, is_open: bool) -> anyhow::Result<()> {
        let link = path(&self.state_dir);
        if !is_open {
            self.open_dir = None;
        } else if self.open_dir.is_none() || !link.exists() {
            let failed = || format!("cannot create {}, so new pods cannot start", link.display());
            self.open_dir = Some(self.open(&link).with_context(failed)?);
        }
        Ok(())
    }

    /// Opens the gate, and opens it again if its link is removed. Never returns.
    pub async fn keep_open(mut self) {
        loop {
            if let Err(error) = self.set_open(true) {
                tracing::error!(error = format!("{error:#}"), "failed to allow new pods; will retry");
            }
            tokio::time::sleep(CHECK_PERIOD).await;
        }
    }

    fn open(&self, link: &Path) -> io::Result<File> {
        std::fs::create_dir_all(&self.state_dir)?;
        File::create(self.state_dir.join(EMPTY_FILE))?;
        let dir = File::open(&self.state_dir)?;
        let target = std::fs::canonicalize("/proc/self")?.join(format!("fd/{}/{EMPTY_FILE}", dir.as_raw_fd()));
        crate::cni::replace_symlink(&target, link)?;
        Ok(dir)
    }
}
