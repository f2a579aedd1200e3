//! A host mount: `HOST_PATH[:NODE_PATH][:ro]`.

use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A directory or file of the host that is mounted in every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Mount {
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_read_only: bool,
}

impl FromStr for Mount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_read_only = text.ends_with(":ro");
        let paths = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
        let (source, target) = paths.rsplit_once(':').unwrap_or((paths, paths));
        let target = PathBuf::from(target);
        if source.is_empty() || !target.is_absolute() || target.components().any(|part| part == Component::ParentDir) {
            return Err(
                "expected HOST_PATH:NODE_PATH[:ro] with an absolute NODE_PATH, such as ./src:/mnt/src".to_owned()
            );
        }
        if crate::node_layout::is_reserved(&target) {
            let fix = if target == Path::new(crate::node_layout::REGISTRIES.path) {
                "set `registries` in a Coxswain config, or pass --registry-mirror"
            } else {
                "use a path below /mnt"
            };
            return Err(format!("{} is reserved for the node's own files; {fix}", target.display()));
        }
        Ok(Self { source: source.into(), target, is_read_only })
    }
}

impl TryFrom<String> for Mount {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Mount> for String {
    fn from(mount: Mount) -> Self {
        let access = if mount.is_read_only { "ro" } else { "rw" };
        format!("{}:{}:{access}", mount.source.display(), mount.target.display())
    }
}
