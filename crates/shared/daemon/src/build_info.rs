//! The release and commit of this program.
//!
//! `hack/package` writes the commit into an ELF section of each linked program, so a new commit recompiles nothing.

use std::sync::LazyLock;

/// The Coxswain release, such as `0.2.0`.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

const COMMIT_STAMP_BYTES: usize = 64;
const SHORT_HASH_DIGITS: usize = 12;

/// The commit, padded with spaces.
#[allow(unsafe_code)]
// SAFETY: the section holds only this array, and has no meaning to the linker or loader.
#[unsafe(link_section = ".coxswain.commit")]
static COMMIT_STAMP: [u8; COMMIT_STAMP_BYTES] = [b' '; COMMIT_STAMP_BYTES];

/// The full commit hash, followed by `-dirty` if the tree had changes. `None` unless the program was packaged.
#[allow(unsafe_code)]
pub fn commit() -> Option<&'static str> {
    // SAFETY: the pointer is to an initialized static. A volatile read keeps the compiler from assuming its value.
    static BYTES: LazyLock<[u8; COMMIT_STAMP_BYTES]> =
        LazyLock::new(|| unsafe { (&raw const COMMIT_STAMP).read_volatile() });
    parse(&*BYTES)
}

/// The text of `--version`, such as `v1.36.0+coxswain.0.2.0.a8f3c60d1b2c`. It ends in `.dev` without a [`commit`].
///
/// It is one semantic version, because upstream's kubeadm accepts nothing else from `kubelet --version`.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| version_of(commit()));
    &VERSION
}

fn parse(stamp: &[u8]) -> Option<&str> {
    let commit = str::from_utf8(stamp).ok()?.trim_end();
    let hash = commit.strip_suffix("-dirty").unwrap_or(commit);
    (hash.len() >= SHORT_HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(commit)
}

fn version_of(commit: Option<&str>) -> String {
    let short = commit.and_then(|commit| commit.get(..SHORT_HASH_DIGITS)).unwrap_or("dev");
    let dirty = if commit.is_some_and(|commit| commit.ends_with("-dirty")) { "-dirty" } else { "" };
    format!("{}.{RELEASE}.{short}{dirty}", features::Version::default().git_version())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_names_the_release_and_a_valid_commit() {
        for (stamp, suffix) in [
            ("0123456789abcdef  ", "0123456789ab"),
            ("0123456789abcdef-dirty ", "0123456789ab-dirty"),
            ("    ", "dev"),
            ("0123", "dev"),
            ("0123456789abcdef\"", "dev"),
        ] {
            assert_eq!(version_of(parse(stamp.as_bytes())), format!("v1.36.0+coxswain.{RELEASE}.{suffix}"));
        }
    }
}
