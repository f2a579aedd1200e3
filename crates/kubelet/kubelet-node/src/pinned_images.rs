//! The images that kubeadm imported from archives. A node without a registry could not pull them again.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// A JSON object that maps paths to image names. kubeadm writes it, whatever the kubelet's `--root-dir` is.
const FILE: &str = "/var/lib/kubelet/pinned-images.json";

/// Returns the names of the images whose archive still exists.
pub async fn names() -> Vec<String> {
    // The archives may be on a slow network filesystem.
    let read = tokio::task::spawn_blocking(|| read(FILE.as_ref())).await;
    read.map_err(io::Error::other).and_then(|names| names).unwrap_or_else(|error| {
        tracing::warn!(%error, file = FILE, "failed to read pinned images; run `kubeadm config images import`");
        Vec::new()
    })
}

fn read(file: &Path) -> io::Result<Vec<String>> {
    let pins: BTreeMap<PathBuf, Vec<String>> = match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => serde_json::from_slice(&found?)?,
    };
    Ok(pins.into_iter().filter(|(owner, _)| owner.try_exists().unwrap_or(true)).flat_map(|(_, names)| names).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_pinned_while_one_of_its_archives_exists() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let [file, kept, removed] = ["pins.json", "kept.tar", "removed.tar"].map(|name| dir.path().join(name));
        assert!(read(&file)?.is_empty());
        std::fs::write(&kept, "")?;
        std::fs::write(&file, serde_json::to_vec(&BTreeMap::from([(kept, ["a", "b"]), (removed, ["b", "c"])]))?)?;
        assert_eq!(read(&file)?, ["a", "b"]);
        std::fs::write(&file, "{")?;
        assert!(read(&file).is_err());
        Ok(())
    }
}
