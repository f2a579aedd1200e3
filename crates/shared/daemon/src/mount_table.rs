//! Reads `/proc/self/mountinfo`. It is parsed as bytes, because pods choose the names of their subPath directories.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

#[derive(Debug, PartialEq, Eq)]
pub struct Mount {
    /// The major and minor number of the file system.
    pub device: String,
    /// The mounted file or directory, as a path within its file system.
    pub root: PathBuf,
    pub point: PathBuf,
    /// Whether mounts below this one propagate to its peers.
    pub is_shared: bool,
    pub file_system: String,
    /// The options of the superblock, separated by commas.
    pub options: String,
}

/// Returns this process's mounts, oldest first.
pub fn read() -> std::io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read("/proc/self/mountinfo")?))
}

pub fn parse(table: &[u8]) -> Vec<Mount> {
    let text = |field: Option<&[u8]>| String::from_utf8_lossy(field.unwrap_or_default()).into_owned();
    let mount = |line: &[u8]| {
        let mut fields = line.split(|byte| *byte == b' ');
        let (device, root, point) = (text(fields.nth(2)), unescape(fields.next()?), unescape(fields.next()?));
        let optional = fields.by_ref().take_while(|field| *field != b"-");
        let is_shared = optional.filter(|field| field.starts_with(b"shared:")).count() > 0;
        Some(Mount { device, root, point, is_shared, file_system: text(fields.next()), options: text(fields.nth(1)) })
    };
    table.split(|byte| *byte == b'\n').filter_map(mount).collect()
}

/// The kernel writes spaces, tabs, newlines and backslashes as octal escapes, such as `\040`.
fn unescape(mut bytes: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(bytes.len());
    while let [first, rest @ ..] = bytes {
        let digits = rest.get(..3).filter(|_| *first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        path.push(escaped.unwrap_or(*first));
        bytes = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_bytes_with_escapes_and_optional_fields_end_at_the_dash() {
        let mounts = parse(
            b"1 0 8:1 /\xff /a\\040b\\134c\\x rw shared:1 master:2 - ext4 /dev/a rw,quota\n2 1 0:5 / /b rw - tmpfs shared:1 ro\n",
        );
        let expected = Mount {
            device: "8:1".into(),
            root: OsString::from_vec(b"/\xff".into()).into(),
            point: r"/a b\c\x".into(),
            is_shared: true,
            file_system: "ext4".into(),
            options: "rw,quota".into(),
        };
        assert_eq!((&mounts[0], mounts[1].is_shared, mounts.len()), (&expected, false, 2));
    }
}
