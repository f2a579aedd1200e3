//! Prepares a host for another CNI plugin, and undoes that on reset.
//!
//! Plugins expect IP forwarding, install themselves into `/opt/cni/bin`, and call standard plugins such as `portmap`
//! there. Debian's containerd searches only `/usr/lib/cni`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::{files, system};

use crate::runtime;

/// The directory into which the manifests of CNI plugins install their programs.
pub const DEFAULT_DIR: &str = "/opt/cni/bin";
/// The file that enables IPv4 forwarding at boot.
pub const SYSCTL_FILE: &str = "/etc/sysctl.d/90-coxswain-forwarding.conf";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
/// Starts a comment that keeps the original of the next line.
const ORIGINAL: &str = "# `kubeadm reset` restores: ";
const RESTART_DEADLINE: Duration = Duration::from_secs(60);

/// Enables IPv4 forwarding now and at every boot.
pub fn enable_forwarding() -> anyhow::Result<()> {
    files::write_if_changed(SYSCTL_FILE.as_ref(), "net.ipv4.ip_forward = 1\n", files::PUBLIC_MODE)?;
    if files::text(IP_FORWARD)?.trim() == "1" {
        return Ok(());
    }
    fs::write(IP_FORWARD, "1").context("failed to set net.ipv4.ip_forward")
}

/// Copies the installed plugins into `dir`, and makes containerd search it. Its containers keep running.
pub fn use_plugin_dir(socket: &str, dir: &str) -> anyhow::Result<()> {
    let searched = runtime::cni_dirs(socket);
    let standard = host_setup::cni::find_plugin_dir();
    let mut sources = searched.iter().map(Path::new).chain(standard.as_deref());
    sources
        .try_for_each(|source| copy_plugins(source, dir.as_ref()))
        .with_context(|| format!("failed to copy the CNI plugins into {dir}"))?;
    let Some(old) = searched.first().filter(|_| !contains_dir(&searched, dir)) else { return Ok(()) };
    let fix = format!(
        "containerd searches {old} for CNI plugins: set its bin_dirs to [{dir:?}], or before containerd 2.1 its bin_dir \
         to {dir:?}, and restart it"
    );
    let config = with_bin_dir(&files::text(CONTAINERD_CONFIG).context(fix.clone())?, old, dir);
    ensure!(config.contains(dir), fix);
    reconfigure_containerd(&config)?;
    system::retry(RESTART_DEADLINE, || runtime::version(socket))?;
    ensure!(contains_dir(&runtime::cni_dirs(socket), dir), fix);
    Ok(())
}

/// Removes the sysctl file, and restores containerd's configuration if [`use_plugin_dir`] changed it.
///
/// The copies stay, like the plugin's own files: a runtime that has always searched their directory may need them.
pub fn undo() -> anyhow::Result<()> {
    files::remove(SYSCTL_FILE)?;
    let changed = files::read(CONTAINERD_CONFIG.as_ref())?.filter(|config| config.contains(ORIGINAL));
    changed.map_or(Ok(()), |config| reconfigure_containerd(&with_original_bin_dir(&config)))
}

fn contains_dir(dirs: &[String], dir: &str) -> bool {
    dirs.iter().any(|one| Path::new(one) == Path::new(dir))
}

fn reconfigure_containerd(config: &str) -> anyhow::Result<()> {
    let path = fs::canonicalize(CONTAINERD_CONFIG)?;
    files::write(&path, config, path.metadata()?.permissions().mode() & 0o777)?;
    system::systemctl("try-restart", &["containerd"]).map(drop)
}

/// Copies the files of `source` that `dir` lacks. Symlinks would dangle in the pods that install a CNI plugin.
fn copy_plugins(source: &Path, dir: &Path) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(source).into_iter().flatten().flatten() {
        let target = dir.join(entry.file_name());
        if entry.path().is_file() && target.symlink_metadata().is_err() {
            let partial = dir.join(".coxswain-partial");
            fs::copy(entry.path(), &partial)?;
            fs::rename(partial, target)?;
        }
    }
    Ok(())
}

fn sets_bin_dir(line: &str) -> bool {
    line.split('#').next().is_some_and(|code| code.contains("bin_dir"))
}

/// Replaces a directory in containerd's `bin_dir` or `bin_dirs`. Other lines stay as they are.
fn with_bin_dir(config: &str, old: &str, new: &str) -> String {
    let (mut result, mut has_original) = (String::new(), false);
    for line in config.split_inclusive('\n') {
        let mut changed = line.to_owned();
        for quote in ['"', '\''].into_iter().filter(|_| sets_bin_dir(line)) {
            changed = changed.replace(&format!("{quote}{old}{quote}"), &format!("{new:?}"));
        }
        if changed != line && !has_original {
            result.extend([ORIGINAL, line.trim_end_matches('\n'), "\n"]);
        }
        result.push_str(&changed);
        has_original = line.starts_with(ORIGINAL);
    }
    result
}

/// Undoes [`with_bin_dir`].
fn with_original_bin_dir(config: &str) -> String {
    let (mut result, mut lines) = (String::new(), config.split_inclusive('\n').peekable());
    while let Some(line) = lines.next() {
        let original = line.strip_prefix(ORIGINAL).filter(|_| lines.next_if(|next| sets_bin_dir(next)).is_some());
        result.push_str(original.unwrap_or(line));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_plugin_directory_changes_and_it_can_be_restored() {
        let others = "# bin_dir = '/old'\npath = '/old'\n";
        for (before, after) in [
            ("  bin_dir = \"/old\"\r\n", "  bin_dir = \"/new\"\r\n"),
            ("bin_dirs = ['/old', '/old/b']\n", "bin_dirs = [\"/new\", '/old/b']\n"),
            ("cni = { bin_dir = '/old' } # mine\n", "cni = { bin_dir = \"/new\" } # mine\n"),
        ] {
            let config = format!("{before}{others}");
            let changed = with_bin_dir(&config, "/old", "/new");
            assert_eq!(changed, format!("{ORIGINAL}{before}{after}{others}"));
            assert_eq!(with_bin_dir(&changed, "/old", "/new"), changed);
            assert_eq!(with_original_bin_dir(&with_bin_dir(&changed, "/new", "/newer")), config);
        }
    }

    #[test]
    fn copies_never_replace_a_plugin() -> anyhow::Result<()> {
        let (source, dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
        fs::write(source.path().join("bridge"), "packaged")?;
        fs::write(source.path().join("portmap"), "packaged")?;
        fs::write(dir.path().join("portmap"), "own")?;
        copy_plugins(source.path(), dir.path())?;
        copy_plugins(dir.path(), dir.path())?;
        source.close()?;
        assert_eq!(files::text(dir.path().join("bridge"))?, "packaged");
        assert_eq!(files::text(dir.path().join("portmap"))?, "own");
        Ok(())
    }
}
