//! The interface to kubeadm, which runs this crate.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The host on which the program runs.
pub trait Host: version_move::Host + Send {
    /// Fails on a control-plane node unless all store members are healthy.
    fn check_store(&self) -> anyhow::Result<()>;
    /// Waits until the host's daemons are healthy and its Node is Ready.
    fn await_healthy(&self) -> anyhow::Result<()>;
    /// Checks the files that a configuration's flags name with the daemons in `programs`.
    fn check_named_files(&self, config: &str, programs: &Path) -> anyhow::Result<()>;
    /// Returns the files of this host that a configuration's flags name, and that all control-plane nodes need alike.
    fn shared_files(&self, config: &str) -> anyhow::Result<BTreeSet<PathBuf>>;
}
