//! The values of `--emulated-version`.

use std::fmt;
use std::str::FromStr;

/// A Kubernetes minor version that this build serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Version {
    /// The version of daemons without `--emulated-version`, and of clusters from before that flag.
    #[default]
    V1_36 = 36,
    /// The version of new clusters.
    V1_37 = 37,
}

impl Version {
    /// All versions, oldest first.
    pub const ALL: &[Self] = &[Self::V1_36, Self::V1_37];
    /// The version that new clusters get.
    pub const LATEST: Self = Self::V1_37;

    /// Returns the minor version, such as 37.
    pub const fn minor(self) -> u32 {
        self as u32
    }

    /// Returns the version that daemons report, such as `v1.37.0+coxswain`.
    pub fn git_version(self) -> String {
        format!("v{self}.0+coxswain")
    }
}

/// Formats the version as `1.37`.
impl fmt::Display for Version {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "1.{}", self.minor())
    }
}

/// Accepts `1.37`, `v1.37` and full versions such as `v1.37.2+coxswain`.
impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_named = |version: &&Self| {
            let rest = text.strip_prefix('v').unwrap_or(text).strip_prefix(&version.to_string());
            let is_patch = |rest: &str| rest.strip_prefix('.').is_some_and(|it| it.starts_with(char::is_numeric));
            rest.is_some_and(|rest| rest.is_empty() || is_patch(rest))
        };
        Self::ALL.iter().find(is_named).copied().ok_or_else(|| {
            let supported = Vec::from_iter(Self::ALL.iter().map(Self::to_string)).join(" and ");
            format!("unsupported Kubernetes version {text:?}: this release supports {supported}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_supported_minor_versions_parse() {
        for version in Version::ALL {
            for text in [version.to_string(), format!("v{version}"), format!("{version}.12"), version.git_version()] {
                assert_eq!(text.parse(), Ok(*version));
            }
        }
        for text in ["", "1", "1.3", "1.35", "1.370", "1.37.", "1.37.x", "vv1.37", "2.37", "1.38"] {
            assert!(text.parse::<Version>().expect_err(text).ends_with("supports 1.36 and 1.37"));
        }
    }
}
