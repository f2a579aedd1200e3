//! Cluster names, and the canonical directories that they are derived from.

use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

/// The name of the cluster that commands use without `--name` or `--dir`.
pub const DEFAULT_NAME: &str = "default";
/// The directory of root's default cluster.
pub const DEFAULT_DIR: &str = "/var/lib/coxswain";
const MAX_NAME_LENGTH: usize = 32;

/// Resolves links in as much of an absolute path as exists.
pub fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => {
            let joined = resolve(parent).join(name);
            joined.canonicalize().unwrap_or(joined)
        }
        (Some(parent), None) => resolve(parent).parent().unwrap_or(parent).to_owned(),
        _ => path.to_owned(),
    })
}

/// Validates the value of `--name`.
pub fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=MAX_NAME_LENGTH).contains(&name.len()) && name.chars().all(is_allowed) && !name.starts_with('-') {
        return Ok(name.to_owned());
    }
    Err(format!("use 1 to {MAX_NAME_LENGTH} lowercase letters, digits or hyphens, starting with a letter or digit"))
}

/// The name of a cluster that was created with `--dir` alone.
pub fn name_for(dir: &Path) -> String {
    if dir == resolve(DEFAULT_DIR.as_ref()) {
        return DEFAULT_NAME.to_owned();
    }
    let base = dir.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let base: String =
        base.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(MAX_NAME_LENGTH - 7).collect();
    let hash = hex::encode(&Sha256::digest(dir.as_os_str().as_encoded_bytes())[..3]);
    format!("{base}-{hash}").trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_cannot_leave_the_catalog() {
        for name in ["", "..", "a/b", "-a", "A", &"a".repeat(33)] {
            assert!(parse_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn a_missing_directory_resolves_without_dots() {
        assert_eq!(resolve("/no-such/a/../b".as_ref()), Path::new("/no-such/b"));
    }

    #[test]
    fn derived_names_are_valid_and_distinct() {
        let dirs = ["/a/dev", "/b/dev", "/tmp/.Été x", "/", &format!("/{}", "x".repeat(99))];
        let names: BTreeSet<String> = dirs.iter().map(|dir| name_for(dir.as_ref())).collect();
        assert_eq!(names.len(), dirs.len());
        assert!(names.iter().all(|name| parse_name(name).is_ok()), "{names:?}");
    }
}
