//! A temporary directory for tests that mount file systems.

use std::path::PathBuf;

/// A temporary directory that is unmounted before it is removed, also when a test fails.
pub(crate) struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    pub fn dir(&self, path: &str) -> PathBuf {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(&path).expect("writable");
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        crate::mounts::unmount_below(self.0.path()).expect("unmounted");
    }
}
