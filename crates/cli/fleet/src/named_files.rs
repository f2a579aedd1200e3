//! The files that the flags of a configuration name, such as an audit policy.
//!
//! They can hold credentials, and every node can read the order. So they travel in a Secret, which only control-plane
//! nodes can read, and the signed order has its digest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use host_setup::files::{self, PRIVATE};
use host_setup::rest::{Api, SECRETS};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::json;

const SECRET: &str = "kubeadm-fleet-files";
const MAX_BYTES: u64 = 256 << 10;
/// The extension of the copy of a file that an order has replaced.
const REPLACED: &str = "before-fleet";

#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub struct NamedFiles {
    /// Prevents a node from using the digest to guess a password in the files.
    salt: String,
    contents: BTreeMap<PathBuf, String>,
}

fn digest_of(text: &[u8]) -> String {
    hex::encode(digest(&SHA256, text))
}

impl NamedFiles {
    pub fn read(paths: BTreeSet<PathBuf>, salt: String) -> anyhow::Result<Self> {
        let size: u64 = paths.iter().flat_map(fs::metadata).map(|file| file.len()).sum();
        ensure!(size <= MAX_BYTES, "the files that flags name are larger than {} KiB together", MAX_BYTES >> 10);
        let read = |path: PathBuf| {
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            Ok((path, text))
        };
        Ok(Self { salt, contents: paths.into_iter().map(read).collect::<anyhow::Result<_>>()? })
    }

    pub fn digest(&self) -> String {
        digest_of(json!(self).to_string().as_bytes())
    }

    pub fn publish(&self, api: &Api) -> anyhow::Result<()> {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "kube-system", "name": SECRET},
            "stringData": {"files": json!(self).to_string()},
        });
        api.apply(&secret).map(drop)
    }

    pub fn fetch(api: &Api, signed_digest: &str) -> anyhow::Result<Self> {
        let secret = api.get(&format!("{SECRETS}/{SECRET}"))?;
        Self::verify(&gosyntax::base64(secret["data"]["files"].as_str().unwrap_or_default())?, signed_digest)
    }

    fn verify(text: &[u8], signed_digest: &str) -> anyhow::Result<Self> {
        ensure!(digest_of(text) == signed_digest, "Secret kube-system/{SECRET} does not match the order");
        Ok(serde_json::from_slice(text)?)
    }

    /// Writes the files that are missing or differ, and keeps a copy of each that it replaces. Adds those to `replaced`.
    pub fn install(&self, replaced: &mut Vec<PathBuf>) -> anyhow::Result<()> {
        for (path, text) in &self.contents {
            // A symlink stays a symlink.
            let path = path.canonicalize().unwrap_or_else(|_| path.clone());
            if fs::read(&path).is_ok_and(|own| own == text.as_bytes()) {
                continue;
            }
            if path.exists() {
                let copy = files::suffixed(&path, REPLACED);
                files::remove(&copy)?;
                fs::hard_link(&path, &copy).with_context(|| format!("cannot create {}", copy.display()))?;
                replaced.push(path.clone());
            }
            println!("[fleet] write {}", path.display());
            files::write(&path, text, PRIVATE)?;
        }
        Ok(())
    }
}

/// Puts back the files that [`NamedFiles::install`] has replaced.
pub fn restore(replaced: &[PathBuf]) -> anyhow::Result<()> {
    replaced.iter().try_for_each(|path| {
        fs::rename(files::suffixed(path, REPLACED), path).with_context(|| format!("cannot restore {}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_arrive_unchanged_and_replaced_ones_can_be_restored() -> anyhow::Result<()> {
        let (dir, text) = (tempfile::tempdir()?, "\u{feff}rules: []\r\n");
        let [same, missing, other] = ["same", "new/missing", "other"].map(|name| dir.path().join(name));
        [&same, &missing, &other].into_iter().try_for_each(|path| files::write(path, text, PRIVATE))?;
        let sent = NamedFiles::read([&same, &missing, &other].map(PathBuf::clone).into(), "salt".into())?;
        files::remove(dir.path().join("new"))?;
        fs::write(&other, b"own \xff")?;

        let mut replaced = Vec::new();
        NamedFiles::verify(json!(sent).to_string().as_bytes(), &sent.digest())?.install(&mut replaced)?;
        assert_eq!([&same, &missing, &other].map(|path| fs::read_to_string(path).unwrap_or_default()), [text; 3]);
        restore(&replaced)?;
        assert_eq!((fs::read(&other)?, replaced), (b"own \xff".to_vec(), vec![other]));
        Ok(())
    }

    #[test]
    fn files_that_the_order_does_not_name_are_refused() {
        let with = |path: &str| NamedFiles { salt: String::new(), contents: [(path.into(), String::new())].into() };
        assert!(NamedFiles::verify(json!(with("/b")).to_string().as_bytes(), &with("/a").digest()).is_err());
    }
}
