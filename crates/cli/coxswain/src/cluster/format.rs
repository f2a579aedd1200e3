//! The `version` of `cluster.json`. Settings that an earlier release must not ignore are encoded in this number,
//! because each release refuses a number that it does not know.

use anyhow::Context as _;
use features::Version;

use super::{Cluster, FORMAT_VERSION};

/// Maps each format number to a Kubernetes version and whether `--kubeadm-security` is set. Number 3 is unused.
const FORMATS: [(u32, Version, bool); 4] = [
    (FORMAT_VERSION, Version::V1_36, false),
    (4, Version::V1_36, true),
    (5, Version::V1_37, false),
    (6, Version::V1_37, true),
];

/// Whether this release can open a record with this number.
pub fn is_known_format(number: u64) -> bool {
    number <= FORMAT_VERSION.into() || FORMATS.iter().any(|(known, ..)| number == u64::from(*known))
}

/// Returns the number of a record with these settings.
pub fn format_version(kubernetes: Version, has_kubeadm_security: bool) -> anyhow::Result<u32> {
    let row = FORMATS.iter().find(|(_, version, security)| (*version, *security) == (kubernetes, has_kubeadm_security));
    Ok(row.with_context(|| format!("local clusters do not support Kubernetes {kubernetes}"))?.0)
}

impl Cluster {
    fn format(&self) -> (u32, Version, bool) {
        FORMATS.into_iter().find(|(number, ..)| self.version == Some(*number)).unwrap_or(FORMATS[0])
    }

    /// The Kubernetes version that the cluster's daemons emulate.
    pub fn kubernetes_version(&self) -> Version {
        self.format().1
    }

    /// Whether the cluster was created with `--kubeadm-security`, so that its Secrets are encrypted.
    pub(crate) fn has_kubeadm_security(&self) -> bool {
        self.format().2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_records_stay_at_1_36_and_releases_refuse_later_ones() -> anyhow::Result<()> {
        let read = |version| {
            let cluster = Cluster { version, ..Cluster::default() };
            (cluster.kubernetes_version(), cluster.has_kubeadm_security())
        };
        assert_eq!([None, Some(2), Some(4)].map(read), [false, false, true].map(|is_on| (Version::V1_36, is_on)));
        for settings in Version::ALL.iter().flat_map(|version| [(*version, false), (*version, true)]) {
            let number = format_version(settings.0, settings.1)?;
            assert_eq!(read(Some(number)), settings);
            assert!(is_known_format(number.into()) && (number > 4) == (settings.0 > Version::V1_36), "{number}");
        }
        assert!(!is_known_format(3) && !is_known_format(7));
        Ok(())
    }
}
