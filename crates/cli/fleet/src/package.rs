//! Inspects, stores and unpacks release tarballs and Debian packages.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use ring::digest;

use crate::order::{Package, PackageFormat};

const MAX_PACKAGE_BYTES: u64 = 1 << 30;
const MAX_UNPACKED_BYTES: u64 = 2 << 30;
const MAX_ENTRIES: usize = 4096;
/// The length limit of a package's version and of its architecture name.
const MAX_NAME_BYTES: usize = 100;
const BUFFER_BYTES: usize = 256 << 10;
/// A release that has this unit also has the agent, and the flags that the step passes to kubeadm.
const AGENT_UNIT_FILE: &str = "kube-fleet.service";

pub fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns where a package is stored in `dir`.
pub fn path(dir: &Path, package: &Package) -> anyhow::Result<PathBuf> {
    ensure!(is_digest(&package.sha256) && package.size <= MAX_PACKAGE_BYTES, "the order names an invalid package");
    Ok(dir.join(&package.sha256))
}

/// Returns the SHA-256 and the length of what it copied.
fn copy_and_hash(mut from: impl Read, mut to: impl Write) -> io::Result<(String, u64)> {
    let (mut hash, mut buffer, mut size) = (digest::Context::new(&digest::SHA256), vec![0; BUFFER_BYTES], 0);
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok((hex::encode(hash.finish()), size));
        }
        hash.update(&buffer[..length]);
        to.write_all(&buffer[..length])?;
        size += length as u64;
    }
}

/// Copies no more than the package's size, and fails unless that has the package's digest.
pub fn copy_verified(package: &Package, from: impl Read, to: impl Write) -> anyhow::Result<()> {
    let (sha256, size) = copy_and_hash(from.take(package.size), to)?;
    ensure!(size == package.size, "got only {size} of {} bytes", package.size);
    ensure!(sha256 == package.sha256, "the SHA-256 does not match the order");
    Ok(())
}

/// Stores a package in `dir`. The file appears only once it is complete and verified.
pub fn store(dir: &Path, package: &Package, from: impl Read) -> anyhow::Result<()> {
    files::write_with(&path(dir, package)?, PRIVATE, |file| copy_verified(package, from, file))
}

/// Deletes everything in `dir` but these packages, including interrupted downloads.
pub fn prune(dir: &Path, kept: &[Package]) -> anyhow::Result<()> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut others = entries.filter(|entry| kept.iter().all(|package| entry.file_name() != *package.sha256));
    others.try_for_each(|entry| files::remove(entry.path()))
}

/// Checks that a file is a complete package of a release that can be managed by orders. Also returns its version.
pub fn inspect(file: &Path) -> anyhow::Result<(Package, String)> {
    let (sha256, size) = copy_and_hash(File::open(file)?.take(MAX_PACKAGE_BYTES + 1), io::sink())?;
    ensure!(size <= MAX_PACKAGE_BYTES, "it is larger than {} MiB", MAX_PACKAGE_BYTES >> 20);
    let checksum = files::read(&files::suffixed(file, "sha256"))?;
    ensure!(checksum.is_none_or(|text| text.to_lowercase().starts_with(&sha256)), "it does not match its .sha256 file");
    let (mut version, mut architecture, mut has_agent) = (String::new(), String::new(), false);
    let format = if read_magic_bytes(file)?.starts_with(b"!<arch>") {
        let file = std::path::absolute(file)?.to_string_lossy().into_owned();
        has_agent = system::run("dpkg-deb", &["--contents", &file])?.contains(AGENT_UNIT_FILE);
        version = system::run("dpkg-deb", &["--field", &file, "Version"])?;
        architecture = system::run("dpkg-deb", &["--field", &file, "Architecture"])?;
        PackageFormat::Deb
    } else {
        read_tarball(file, &mut |name, _, contents| {
            has_agent |= name.ends_with(AGENT_UNIT_FILE);
            let text = match name.to_str() {
                Some("version") => &mut version,
                Some("architecture") => &mut architecture,
                _ => return Ok(()),
            };
            contents.take(MAX_NAME_BYTES as u64 + 1).read_to_string(text).map(drop)
        })?;
        PackageFormat::Tarball
    };
    let is_name = |text: &str| {
        (1..MAX_NAME_BYTES).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+~_-".contains(&byte))
    };
    ensure!(is_name(version.trim()) && is_name(architecture.trim()), "it has no valid version and architecture");
    ensure!(has_agent, "it is not a Coxswain release that has `kubeadm fleet`");
    Ok((Package { format, architecture: architecture.trim().to_owned(), sha256, size }, version.trim().to_owned()))
}

/// Unpacks a tarball into a new directory, without the tarball's top-level directory.
pub fn unpack(file: &Path, dir: &Path) -> anyhow::Result<()> {
    fs::create_dir(dir)?;
    read_tarball(file, &mut |name, is_executable, contents| {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        let mode = if is_executable { 0o755 } else { 0o644 };
        let file = File::options().write(true).create_new(true).mode(mode).open(path)?;
        let mut file = io::BufWriter::with_capacity(BUFFER_BYTES, file);
        io::copy(contents, &mut file).and_then(|_| file.flush())
    })
}

fn read_magic_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    File::open(file)?.take(8).read_to_end(&mut start).map(|_| start)
}

/// Receives a file's relative path, whether it is executable, and its contents.
type FileVisitor<'a> = &'a mut dyn FnMut(&Path, bool, &mut dyn Read) -> io::Result<()>;

/// Decompresses with the programs that `install.sh` needs too. The workspace has no library for xz.
fn read_tarball(file: &Path, visit: FileVisitor<'_>) -> anyhow::Result<()> {
    let program = match read_magic_bytes(file)?[..] {
        [0x1f, 0x8b, ..] => "gzip",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "xz",
        _ => bail!("it is not a .tar.gz, .tar.xz or .deb file"),
    };
    let mut command = Command::new(program);
    command.arg("-dc").stdin(File::open(file)?).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;
    let read = child.stdout.take().context("no pipe").and_then(|pipe| read_tar(pipe, MAX_UNPACKED_BYTES, visit));
    let status = child.wait()?;
    // Without an exit code it was killed by SIGPIPE, because reading failed first.
    ensure!(status.code().is_none_or(|code| code == 0), "it is truncated or corrupt");
    read?;
    ensure!(status.success(), "{program} failed: {status}");
    Ok(())
}

/// Accepts only regular files and directories with plain relative paths, so nothing can lead out of a directory.
fn read_tar(stream: impl Read, max_bytes: u64, visit: FileVisitor<'_>) -> anyhow::Result<()> {
    let mut archive = tar::Archive::new(stream.take(max_bytes));
    for (index, entry) in archive.entries()?.enumerate() {
        ensure!(index < MAX_ENTRIES, "it has more than {MAX_ENTRIES} entries");
        let mut entry = entry?;
        let (path, kind) = (entry.path()?.into_owned(), entry.header().entry_type());
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_plain && (kind.is_file() || kind.is_dir()), "entry {path:?} is not a plain file or directory");
        if kind.is_file() {
            let name = PathBuf::from_iter(path.components().skip(1));
            ensure!(name.file_name().is_some(), "entry {path:?} is outside the top-level directory");
            let is_executable = entry.header().mode()? & 0o100 != 0;
            visit(&name, is_executable, &mut entry).with_context(|| format!("cannot unpack {path:?}"))?;
        }
    }
    let mut rest = archive.into_inner();
    io::copy(&mut rest, &mut io::sink())?;
    ensure!(rest.limit() > 0, "it unpacks to more than {} MiB", max_bytes >> 20);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tar::EntryType;

    use super::*;

    const RELEASE: [(&str, &str); 3] =
        [("top/version", "2\n"), ("top/architecture", "arm64\n"), ("top/systemd/kube-fleet.service", "x")];

    /// Writes names as they are, which `tar::Header::set_path` would refuse.
    fn archive(kind: EntryType, entries: &[(&str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, text) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_mode(0o6777);
            header.set_size(text.len() as u64);
            header.set_cksum();
            builder.append(&header, text.as_bytes()).expect("in memory");
        }
        builder.into_inner().expect("in memory")
    }

    fn compressed(dir: &Path, program: &str, entries: &[(&str, &str)]) -> anyhow::Result<PathBuf> {
        let plain = dir.join("a.tar");
        fs::write(&plain, archive(EntryType::Regular, entries))?;
        system::run(program, &["-f", &plain.to_string_lossy()])?;
        Ok(files::suffixed(&plain, if program == "xz" { "xz" } else { "gz" }))
    }

    #[test]
    fn a_release_is_inspected_and_unpacked_without_special_modes() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        for program in ["gzip", "xz"] {
            let (file, to) = (compressed(dir.path(), program, &RELEASE)?, dir.path().join(program));
            let (package, version) = inspect(&file)?;
            assert_eq!((package.format, &*package.architecture, &*version), (PackageFormat::Tarball, "arm64", "2"));
            unpack(&file, &to)?;
            assert_eq!(files::text(to.join("systemd/kube-fleet.service"))?, "x");
            assert_eq!(to.join("version").metadata()?.permissions().mode() & 0o7122, 0o100);
        }
        Ok(())
    }

    #[test]
    fn a_truncated_older_or_mismatched_tarball_is_refused() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let refusal = |file: &Path| inspect(file).expect_err("refused").to_string();
        assert!(refusal(&compressed(dir.path(), "gzip", &RELEASE[..2])?).contains("kubeadm fleet"));
        let file = compressed(dir.path(), "gzip", &RELEASE)?;
        let bytes = fs::read(&file)?;
        fs::write(&file, &bytes[..bytes.len() - 1])?;
        assert!(refusal(&file).contains("truncated"));
        fs::write(&file, bytes)?;
        fs::write(files::suffixed(&file, "sha256"), "0".repeat(64))?;
        assert!(refusal(&file).contains(".sha256"));
        Ok(())
    }

    #[test]
    fn links_devices_and_oversized_archives_are_refused() {
        let read = |bytes: Vec<u8>, max_bytes| read_tar(&bytes[..], max_bytes, &mut |_, _, _| Ok(())).is_ok();
        for kind in [EntryType::Symlink, EntryType::Link, EntryType::Char, EntryType::Fifo] {
            assert!(!read(archive(kind, &[("top/a", "")]), u64::MAX), "{kind:?}");
        }
        assert!(read(archive(EntryType::Regular, &RELEASE), 8192));
        assert!(!read(archive(EntryType::Regular, &RELEASE), 2048));
        assert!(!read(archive(EntryType::Regular, &vec![("top/a", ""); MAX_ENTRIES + 1]), u64::MAX));
    }

    #[test]
    fn no_accepted_name_leaves_the_directory() {
        let (mut rng, mut accepted) = (StdRng::seed_from_u64(1), 0);
        for _ in 0..2000 {
            let length = rng.random_range(1..6);
            let name = Vec::from_iter((0..length).map(|_| ["a", "b", "..", ".", ""][rng.random_range(0..5)])).join("/");
            let outcome = read_tar(&archive(EntryType::Regular, &[(&name, "")])[..], u64::MAX, &mut |path, _, _| {
                assert!(path.is_relative() && path.iter().all(|part| part == "a" || part == "b"), "{name}");
                accepted += 1;
                Ok(())
            });
            assert!(outcome.is_err() || !(name.starts_with('/') || name.contains("..")), "{name}");
        }
        assert!(accepted > 100);
    }

    #[test]
    fn only_the_ordered_bytes_are_stored() -> anyhow::Result<()> {
        let (dir, (sha256, size)) = (tempfile::tempdir()?, copy_and_hash(&b"abc"[..], io::sink())?);
        let package = Package { format: PackageFormat::Deb, architecture: String::new(), sha256, size };
        for wrong in [&b"abd"[..], b"ab"] {
            assert!(store(dir.path(), &package, wrong).is_err() && files::is_empty(dir.path()));
        }
        store(dir.path(), &package, (&b"abc"[..]).chain(io::repeat(0)))?;
        assert_eq!(files::text(path(dir.path(), &package)?)?, "abc");
        assert!(path(dir.path(), &Package { sha256: "../a".into(), ..package }).is_err());
        Ok(())
    }
}
