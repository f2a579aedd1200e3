//! Writes a pod's checkpoints, and keeps the writes that failed so that its worker can retry them.

use std::collections::BTreeMap;

use parking_lot::Mutex;

type Write = Box<dyn Fn() -> Result<(), String> + Send>;

/// Holds at most one pending write per checkpoint.
#[derive(Default)]
pub(crate) struct CheckpointWriter(Mutex<BTreeMap<String, Write>>);

impl CheckpointWriter {
    /// Runs `write`, which supersedes any pending write with the same key.
    pub fn write(&self, key: &str, write: impl Fn() -> Result<(), String> + Send + 'static) {
        let mut pending = self.0.lock();
        let is_logged = pending.remove(key).is_some();
        if let Err(error) = write() {
            if !is_logged {
                tracing::warn!(error, "failed to checkpoint pod state; retrying");
            }
            pending.insert(key.to_owned(), Box::new(write));
        }
    }

    /// Retries the pending writes. Returns whether all have succeeded.
    pub fn flush(&self) -> bool {
        let mut pending = self.0.lock();
        pending.retain(|_, write| write().is_err());
        pending.is_empty()
    }

    /// Drops the pending writes.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_never_overwrites_a_newer_checkpoint() {
        let (root, writer) = (tempfile::tempdir().expect("a directory"), CheckpointWriter::default());
        let dir = root.path().join("missing");
        let write = |name: &str, text: &'static str| {
            let file = dir.join(name);
            writer.write(name, move || std::fs::write(&file, text).map_err(|error| error.to_string()));
        };
        write("a", "old");
        write("b", "old");
        assert!(!writer.flush());
        std::fs::create_dir(&dir).expect("created");
        write("a", "new");
        assert!(writer.flush());
        assert_eq!(["a", "b"].map(|name| std::fs::read_to_string(dir.join(name)).expect("written")), ["new", "old"]);
    }
}
