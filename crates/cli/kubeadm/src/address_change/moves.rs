//! Replaces addresses in configuration files and ConfigMaps.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use host_setup::files;
use host_setup::rest::Api;
use serde_json::{Map, Value, json};

/// The new address for each old one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressMapping(BTreeMap<IpAddr, IpAddr>);

impl FromIterator<(IpAddr, IpAddr)> for AddressMapping {
    /// Skips pairs that are equal or of different IP families.
    fn from_iter<T: IntoIterator<Item = (IpAddr, IpAddr)>>(pairs: T) -> Self {
        Self(pairs.into_iter().filter(|(old, new)| old != new && old.is_ipv4() == new.is_ipv4()).collect())
    }
}

impl fmt::Display for AddressMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(|(old, new)| format!("{old} to {new}"))).join(" and "))
    }
}

/// Whether a character can be part of an address, a host name or an address range.
fn is_address_char(c: char) -> bool {
    c.is_alphanumeric() || ".:-_".contains(c)
}

impl AddressMapping {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the addresses that are replaced.
    pub fn old_addresses(&self) -> Vec<IpAddr> {
        self.0.keys().copied().collect()
    }

    /// Replaces the addresses in a text, also before a port, but not within a longer address or a name.
    pub fn apply(&self, text: &str) -> String {
        let replace = |word: &str| match word.parse::<IpAddr>().ok().and_then(|old| self.0.get(&old)) {
            Some(new) => new.to_string(),
            None => word.to_owned(),
        };
        let mut result = String::with_capacity(text.len());
        for piece in text.split_inclusive(|c| !is_address_char(c)) {
            let word = piece.trim_end_matches(|c| !is_address_char(c));
            if word.parse::<IpAddr>().is_ok() {
                result += &replace(word);
            } else {
                result += &Vec::from_iter(word.split(':').map(replace)).join(":");
            }
            result += &piece[word.len()..];
        }
        result
    }

    /// Rewrites a private file, if it exists and has any of the addresses.
    pub fn apply_to_file(&self, path: &Path) -> anyhow::Result<()> {
        let Some(text) = files::read(path)? else { return Ok(()) };
        files::write_if_changed(path, &self.apply(&text), files::PRIVATE).map(drop)
    }

    /// Rewrites the configuration of every release in `releases`, so that a rollback keeps the new addresses.
    ///
    /// The file `last` is written after all others. An interrupted change can be repeated while it has the old addresses.
    pub fn apply_to_releases(&self, releases: &Path, last: &Path) -> anyhow::Result<()> {
        let last = last.canonicalize().with_context(|| format!("cannot read {}", last.display()))?;
        let is_release = |dir: &PathBuf| !dir.is_symlink() && dir.join("kubelet.env").exists();
        for dir in entries(releases)?.into_iter().filter(is_release) {
            for file in entries(&dir)? {
                let is_text = matches!(file.extension().and_then(|end| end.to_str()), Some("env" | "json" | "yaml"));
                if is_text && file.canonicalize()? != last {
                    self.apply_to_file(&file)?;
                }
            }
        }
        self.apply_to_file(&last)
    }

    /// Rewrites the values of the ConfigMap at the API path `path`, if it exists.
    pub fn apply_to_config_map(&self, api: &Api, path: &str) -> anyhow::Result<()> {
        let Some(map) = api.find(path)? else { return Ok(()) };
        let mut data = Map::new();
        for (key, value) in map["data"].as_object().into_iter().flatten() {
            let new = Value::from(self.apply(value.as_str().unwrap_or_default()));
            data.extend((new != *value).then(|| (key.clone(), new)));
        }
        if data.is_empty() {
            return Ok(());
        }
        let metadata = json!({"resourceVersion": map["metadata"]["resourceVersion"]});
        api.merge(path, &json!({"metadata": metadata, "data": data})).map(drop)
    }
}

fn entries(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let all: std::io::Result<Vec<PathBuf>> =
        std::fs::read_dir(dir).and_then(|all| all.map(|entry| entry.map(|entry| entry.path())).collect());
    all.with_context(|| format!("cannot read {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;

    use super::*;

    fn moves(pairs: &[(&str, &str)]) -> AddressMapping {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        pairs.iter().map(|(old, new)| (ip(old), ip(new))).collect()
    }

    fn both_families() -> AddressMapping {
        moves(&[("10.0.0.1", "10.0.0.20"), ("fd00::1", "fd00::20")])
    }

    #[test]
    fn only_whole_addresses_are_replaced() {
        for (text, expected) in [
            ("'--node-ip=10.0.0.1,fd00::1'\n", "'--node-ip=10.0.0.20,fd00::20'\n"),
            ("https://10.0.0.1:2379,https://[FD00:0::1]:2379", "https://10.0.0.20:2379,https://[fd00::20]:2379"),
            ("- 10.0.0.1 # größer…", "- 10.0.0.20 # größer…"),
        ] {
            assert_eq!(both_families().apply(text), expected);
        }
        let others = "10.0.0.11 110.0.0.1 10.0.0.1.example node-10.0.0.1 10.0.0.1-10.0.0.9 fd00::1:2 ::ffff:10.0.0.1";
        assert_eq!(both_families().apply(others), others);
    }

    #[test]
    fn the_opposite_moves_restore_any_text() {
        let parts = ["10.0.0.1", "fd00::1", "1", "a", ":", ".", "-", "/", "[", "]", " ", "\n", "é", "…", "\""];
        let (mut rng, back) = (StdRng::seed_from_u64(91), moves(&[("10.0.0.20", "10.0.0.1"), ("fd00::20", "fd00::1")]));
        for _ in 0..5000 {
            let text: String = (0..8).map(|_| *parts.choose(&mut rng).expect("not empty")).collect();
            assert_eq!(back.apply(&both_families().apply(&text)), text);
        }
    }

    #[test]
    fn all_releases_are_rewritten_but_no_program_or_other_directory() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (changed, kept) = (["1/kubelet.env", "2/kubelet.env", "2/host.json"], ["2/kubelet", "other/host.json"]);
        for file in changed.iter().chain(&kept) {
            files::write(&dir.path().join(file), "10.0.0.1", files::PRIVATE)?;
        }
        std::os::unix::fs::symlink("2", dir.path().join("current"))?;
        both_families().apply_to_releases(dir.path(), &dir.path().join("current/host.json"))?;
        let text = |file: &str| files::text(dir.path().join(file)).expect("written above");
        assert_eq!(
            (changed.map(text), kept.map(text)),
            (["10.0.0.20"; 3].map(String::from), ["10.0.0.1"; 2].map(String::from))
        );
        Ok(())
    }
}
