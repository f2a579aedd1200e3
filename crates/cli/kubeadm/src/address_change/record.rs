//! The file that says which addresses the user chose.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Context as _;
use host_setup::files;
use serde::{Deserialize, Serialize};

/// How a node got its addresses. Nodes that an earlier release set up have no record.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct AddressRecord {
    /// The addresses that the user specified. The node's other addresses were detected.
    pub pinned: Vec<IpAddr>,
    /// The addresses that the last change replaced.
    #[serde(default)]
    pub former: Vec<IpAddr>,
}

impl AddressRecord {
    /// Reads the record, if the file exists.
    pub fn load(path: impl AsRef<Path>) -> anyhow::Result<Option<Self>> {
        let path = path.as_ref();
        let record = files::read(path)?.map(|text| serde_json::from_str(&text)).transpose();
        record.with_context(|| format!("{} is corrupt: recreate it with `kubeadm change-address`", path.display()))
    }

    pub fn save(&self, path: impl AsRef<Path>) -> anyhow::Result<()> {
        files::write(path.as_ref(), &format!("{}\n", serde_json::to_string(self)?), files::PRIVATE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_damaged_record_does_not_mean_that_nothing_is_pinned() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (path, record) = (
            dir.path().join("addresses.json"),
            AddressRecord { pinned: vec!["192.0.2.1".parse()?], former: Vec::new() },
        );
        assert_eq!(AddressRecord::load(&path)?, None);
        record.save(&path)?;
        assert_eq!(AddressRecord::load(&path)?.as_ref(), Some(&record));
        std::fs::write(&path, r#"{"pinned": ["192.0.2.1"], "fromALaterRelease": 1}"#)?;
        assert_eq!(AddressRecord::load(&path)?, Some(record));
        std::fs::write(&path, "{}")?;
        assert!(AddressRecord::load(&path).is_err());
        Ok(())
    }
}
