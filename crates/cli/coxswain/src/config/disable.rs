//! The components that a cluster can leave out. [`BuiltIn`] is the part that `cluster.json` records.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer};

use super::BuiltIn;

/// A value of `--disable`, or of `disable` in the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Disable {
    Dns,
    Metrics,
    Podnet,
    LoadBalancer,
    Proxy,
}

impl Disable {
    pub(crate) fn built_in(self) -> Option<BuiltIn> {
        match self {
            Self::Dns => Some(BuiltIn::Dns),
            Self::Metrics => Some(BuiltIn::Metrics),
            Self::Podnet => Some(BuiltIn::Podnet),
            Self::LoadBalancer => Some(BuiltIn::LoadBalancer),
            Self::Proxy => None,
        }
    }
}

/// Reads the `disable` list without `proxy`, which is saved as a switch.
pub fn built_ins<'de, D: Deserializer<'de>>(list: D) -> Result<BTreeSet<BuiltIn>, D::Error> {
    Ok(Vec::<Disable>::deserialize(list)?.into_iter().filter_map(Disable::built_in).collect())
}
