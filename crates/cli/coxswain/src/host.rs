//! Programs and users of the host.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use nix::unistd::{Uid, User};

/// The directories that are searched after `PATH`, which often lacks the `sbin` directories.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const HOST_LOCK: &str = "/run/coxswain.lock";

/// Serializes changes to state that all clusters of the host share, until the returned file is dropped.
pub(crate) fn lock_host() -> anyhow::Result<fs::File> {
    let file = fs::File::options().create(true).append(true).mode(0o600).open(HOST_LOCK);
    file.and_then(|file| file.lock().map(|()| file)).with_context(|| format!("failed to lock {HOST_LOCK}"))
}

/// Finds a program on `PATH` or in [`SYSTEM_PATH`].
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(std::env::split_paths(SYSTEM_PATH));
    dirs.filter(|dir| dir.is_absolute()).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Runs a program and returns its output. If it fails, the error contains its standard error.
pub fn run(program: &str, args: &[&str]) -> anyhow::Result<String> {
    let path = which(program);
    let mut command = Command::new(path.as_ref().map_or(OsStr::new(program), |path| path.as_os_str()));
    let output =
        command.args(args).stdin(Stdio::null()).output().with_context(|| format!("failed to run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {}: {}",
        args.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The directory of the running program, which also holds the daemons.
pub fn bin_dir() -> anyhow::Result<PathBuf> {
    let program = std::env::current_exe().context("failed to locate the running program")?;
    Ok(program.parent().unwrap_or(&program).to_owned())
}

/// Sets the usual umask, so that pods which run as other users can read the files that the daemons create.
pub fn set_umask() {
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
}

pub fn is_root() -> bool {
    Uid::effective().is_root()
}

/// The user who became root through sudo, if any.
pub fn sudo_user() -> Option<User> {
    let uid = Uid::from_raw(std::env::var("SUDO_UID").ok()?.parse().ok()?);
    User::from_uid(uid).ok()?.filter(|_| is_root() && !uid.is_root())
}

/// Quotes text so that a shell reads it as one word.
pub fn shell_quote(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c);
    if text.chars().all(plain) { text.to_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests {
    use super::shell_quote;

    #[test]
    fn paths_are_quoted_for_the_shell() {
        assert_eq!(shell_quote("/var/lib/coxswain/admin.conf"), "/var/lib/coxswain/admin.conf");
        assert_eq!(shell_quote("/tmp/a b"), "'/tmp/a b'");
        assert_eq!(shell_quote("/tmp/it's"), r"'/tmp/it'\''s'");
    }
}
