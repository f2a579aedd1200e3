//! Image archives, and the list of imported images that the kubelet must not garbage collect.
//!
//! containerd 1.6.20 ignores the label that later versions have for this, and a label would outlast its archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use host_setup::files;
use host_setup::rest::each;
use serde_json::Value;

use crate::runtime;

/// A JSON object that maps paths to image names. The kubelet keeps those images for as long as the path exists.
const PINNED_IMAGES_FILE: &str = "/var/lib/kubelet/pinned-images.json";
const MAX_INDEX_BYTES: u64 = 4 << 20;

type PinnedImages = BTreeMap<PathBuf, BTreeSet<String>>;

/// Lists the image archives in `dir`, which need not exist, in the order of their names.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    if !dir.try_exists()? {
        return Ok(Vec::new());
    }
    let mut all = dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    all.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.')
            && [".tar", ".tgz", ".tar.gz", ".tar.xz", ".tar.zst"].iter().any(|end| name.ends_with(end))
    });
    all.sort();
    Ok(all)
}

/// Loads an archive into the runtime, and protects its images from garbage collection while the archive exists.
pub fn import(socket: &str, archive: &Path) -> anyhow::Result<()> {
    let names = runtime::load_image_with(socket, archive, |tar| image_names(tar).unwrap_or_default())?;
    update_pins(PINNED_IMAGES_FILE.as_ref(), archive, |pinned| *pinned = names)
}

/// Protects the image `name` from garbage collection while the path `owner` exists.
pub fn pin(name: &str, owner: &Path) -> anyhow::Result<()> {
    update_pins(PINNED_IMAGES_FILE.as_ref(), owner, |pinned| pinned.extend([name.to_owned()]))
}

fn update_pins(file: &Path, owner: &Path, change: impl FnOnce(&mut BTreeSet<String>)) -> anyhow::Result<()> {
    // A damaged file is rebuilt, because every import reads all archives.
    let mut pins: PinnedImages =
        files::read_lossy(file)?.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    change(pins.entry(std::path::absolute(owner)?).or_default());
    files::write_if_changed(file, &format!("{}\n", serde_json::to_string_pretty(&pins)?), files::PRIVATE).map(drop)
}

/// Reads the image names of an uncompressed Docker or OCI archive.
fn image_names(tar: &mut dyn Read) -> io::Result<BTreeSet<String>> {
    let (mut names, mut tar) = (BTreeSet::new(), tar::Archive::new(tar));
    for entry in tar.entries()? {
        let entry = entry?;
        if !matches!(
            entry.path_bytes().as_ref(),
            b"manifest.json" | b"./manifest.json" | b"index.json" | b"./index.json"
        ) {
            continue;
        }
        let index: Value = serde_json::from_reader(io::BufReader::new(entry.take(MAX_INDEX_BYTES))).unwrap_or_default();
        let docker = each(&index).flat_map(|image| each(&image["RepoTags"])).filter_map(Value::as_str);
        let oci = each(&index["manifests"]).filter_map(|manifest| {
            let annotation = |key: &str| manifest["annotations"][key].as_str();
            // The standard annotation may hold only a tag.
            let standard =
                annotation("org.opencontainers.image.ref.name").filter(|name| name.contains(['/', ':', '@']));
            annotation("io.containerd.image.name").or(standard)
        });
        names.extend(docker.chain(oci).map(str::to_owned));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn archive(entries: &[(&str, Value)]) -> io::Result<Vec<u8>> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, contents) in entries {
            let (mut header, text) = (tar::Header::new_gnu(), contents.to_string());
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes())?;
        }
        tar.into_inner()
    }

    #[test]
    fn names_come_from_the_top_level_indexes_of_both_formats() -> io::Result<()> {
        let (own, standard) = ("io.containerd.image.name", "org.opencontainers.image.ref.name");
        let annotations =
            [json!({own: "a.test/c:1", standard: "1"}), json!({standard: "d:1"}), json!({standard: "v1"})];
        let tar = archive(&[
            ("layer/manifest.json", json!([{"RepoTags": ["nested:1"]}])),
            ("manifest.json", json!([{"RepoTags": ["a:1", "b:1"]}, {"RepoTags": null}])),
            ("index.json", json!({"manifests": annotations.map(|all| json!({"annotations": all}))})),
        ])?;
        let expected = BTreeSet::from(["a.test/c:1", "a:1", "b:1", "d:1"].map(String::from));
        assert_eq!(image_names(&mut &tar[..])?, expected);
        for length in 0..tar.len() {
            assert!(image_names(&mut &tar[..length]).unwrap_or_default().is_subset(&expected), "cut at {length}");
        }
        Ok(())
    }

    #[test]
    fn an_update_keeps_other_owners_and_replaces_a_damaged_file() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, "{")?;
        for (owner, name) in [("/a.tar", "a:1"), ("/b.tar", "b:1"), ("/a.tar", "a:2")] {
            update_pins(file.path(), owner.as_ref(), |pinned| *pinned = [name.to_owned()].into())?;
        }
        let written: Value = serde_json::from_str(&files::text(file.path())?)?;
        assert_eq!(written, json!({"/a.tar": ["a:2"], "/b.tar": ["b:1"]}));
        Ok(())
    }

    #[test]
    fn only_archives_are_imported_in_order() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        for name in ["b.tar", "a.tar.zst", "b.tar.sha256", "._b.tar", "README"] {
            std::fs::write(dir.path().join(name), "")?;
        }
        assert_eq!(list(dir.path())?, ["a.tar.zst", "b.tar"].map(|name| dir.path().join(name)));
        assert!(list(&dir.path().join("missing"))?.is_empty());
        Ok(())
    }
}
