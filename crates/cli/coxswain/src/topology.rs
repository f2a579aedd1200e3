//! The limits of every cluster: its Service network, its nodes and its store members.

use serde::{Deserialize, Serialize};

pub const SERVICE_CIDR: &str = "10.96.0.0/12";
/// The highest node number. Node addresses start at .11 in a /24.
pub const MAX_NODES: u8 = 100;

/// The storage backend of the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Store {
    /// A kube-store cluster with this number of members.
    Members(u8),
    /// The host's etcd program.
    Etcd,
}

impl Store {
    /// The number of store processes.
    pub fn members(self) -> u16 {
        match self {
            Self::Members(count) => count.into(),
            Self::Etcd => 1,
        }
    }
}

impl Default for Store {
    fn default() -> Self {
        Self::Members(1)
    }
}

impl std::str::FromStr for Store {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "1" | "3" | "5" => Ok(Self::Members(text.as_bytes()[0] - b'0')),
            "etcd" => Ok(Self::Etcd),
            _ => Err("expected the number of kube-store members (1, 3 or 5), or etcd".to_owned()),
        }
    }
}
