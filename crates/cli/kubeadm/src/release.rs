//! A release is a directory with the programs, flags and configuration that a host runs. The units start from the
//! symlink `current`, so installing a package changes nothing by itself, and an upgrade or rollback is a single rename.

pub mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use host_setup::files::{self, PRIVATE};
use host_setup::system;

use self::state::{ReleaseLinks, UpgradeState};
use crate::config::Host;
use crate::daemons;
use crate::paths::{CURRENT, PREVIOUS, RELEASES, UPGRADE_ORIGIN_LINK};

#[derive(Clone, Debug)]
pub struct Release {
    /// The version of the programs, and a digest of the other files.
    pub name: String,
    /// Where the package has put the programs.
    pub from: PathBuf,
    programs: BTreeSet<&'static str>,
    files: BTreeMap<String, String>,
}

impl Release {
    /// The release of the installed package. It is the current release if it has the same version and files.
    pub fn of(host: &Host) -> anyhow::Result<Self> {
        let from =
            std::env::current_exe()?.parent().context("cannot find the directory of the kubeadm binary")?.to_owned();
        let version = files::text(from.join("version"))
            .context("this kubeadm binary was not installed from the coxswain package (build one with hack/package)")?;
        let release = Self::new(host, from, version.trim())?;
        // An address or version change rewrites the files of a release, so its name no longer has their digest.
        let has_version = |name: &String| name.rsplit_once('-').is_some_and(|(own, _)| own == version.trim());
        Ok(match target_of(CURRENT).filter(has_version) {
            Some(name) if release.changes().is_empty() => Self { name, ..release },
            _ => release,
        })
    }

    pub fn new(host: &Host, from: PathBuf, version: &str) -> anyhow::Result<Self> {
        let files = daemons::release_files(host)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, format!("{files:?}").as_bytes());
        let name = format!("{version}-{}", hex::encode(&digest.as_ref()[..4]));
        Ok(Self { name, from, programs: daemons::of(host).map(daemons::Daemon::program).collect(), files })
    }

    pub fn path(&self) -> PathBuf {
        Path::new(RELEASES).join(&self.name)
    }

    /// Returns the names of the files that differ from those of the current release.
    pub fn changes(&self) -> Vec<&str> {
        let differs =
            |(name, text): &(&String, &String)| files::text(Path::new(CURRENT).join(name)).ok().as_ref() != Some(text);
        self.files.iter().filter(differs).map(|(name, _)| name.as_str()).collect()
    }

    /// Returns the lines and flags that are removed from and added to the changed files.
    pub fn differences(&self) -> String {
        let pieces = |text: &str| {
            Vec::from_iter(
                text.replace(" --", "\n--").lines().map(|line| line.trim_end_matches(['\'', ',']).to_owned()),
            )
        };
        let mut all = String::new();
        for name in self.changes() {
            let (old, new) =
                (pieces(&files::text(Path::new(CURRENT).join(name)).unwrap_or_default()), pieces(&self.files[name]));
            all += &format!("{name}\n");
            for (sign, these, others) in [('-', &old, &new), ('+', &new, &old)] {
                all.extend(
                    these.iter().filter(|piece| !others.contains(piece)).map(|piece| format!("{sign} {piece}\n")),
                );
            }
        }
        all
    }

    /// Installs the release atomically.
    pub fn install(&self) -> anyhow::Result<()> {
        let draft = Path::new(RELEASES).join(".draft");
        if self.path().exists() {
            return Ok(());
        }
        files::remove(&draft)?;
        self.files.iter().try_for_each(|(name, text)| files::write(&draft.join(name), text, PRIVATE))?;
        for program in &self.programs {
            let (from, to) = (self.from.join(program), draft.join(program));
            // A hard link is safe, because package managers replace files and never modify them in place.
            let copied = fs::hard_link(&from, &to)
                .or_else(|_| fs::copy(&from, &to).and_then(|_| fs::File::open(&to)?.sync_all()));
            copied.with_context(|| format!("cannot copy {}", from.display()))?;
        }
        fs::rename(&draft, self.path()).with_context(|| format!("cannot create {}", self.path().display()))
    }
}

/// Returns the name of the release that a symlink points to.
fn target_of(link: &str) -> Option<String> {
    Some(fs::read_link(link).ok()?.to_str()?.to_owned())
}

pub fn current() -> anyhow::Result<String> {
    target_of(CURRENT).context("no active release: cannot read the symlink /opt/coxswain/current")
}

/// Reads the host's upgrade state from the symlinks and the running daemons.
pub fn state(now: &Host) -> anyhow::Result<UpgradeState> {
    let links =
        ReleaseLinks { current: current()?, previous: target_of(PREVIOUS), origin: target_of(UPGRADE_ORIGIN_LINK) };
    let mut running = daemons::of(now).filter_map(|daemon| system::running_directory(daemon.name, RELEASES.as_ref()));
    let stale = running.find(|name| *name != links.current).map(|name| (name.clone(), host(&name).is_ok()));
    Ok(UpgradeState::of(links, stale))
}

/// Fails if the host is set up with another release. Only `upgrade` may replace that, because it restarts the daemons.
pub fn check_unchanged(name: &str) -> anyhow::Result<()> {
    let Some(current) = target_of(CURRENT).filter(|current| current != name) else { return Ok(()) };
    anyhow::bail!(
        "this host is set up with release {current}, not {name}: run `kubeadm upgrade apply`, or `kubeadm reset` if \
         the setup never finished"
    )
}

/// Returns the host's configuration in an installed release.
pub fn host(name: &str) -> anyhow::Result<Host> {
    let dir = Path::new(RELEASES).join(name);
    Host::of_release(&dir)?.with_context(|| format!("cannot read {}/host.json: it does not exist", dir.display()))
}

/// Makes a release the current one, at the host's Kubernetes version. It may have last run at another.
pub fn activate(name: &str, host: &Host) -> anyhow::Result<()> {
    version_move::write_versions(&Path::new(RELEASES).join(name), host.kubernetes_versions)
        .and_then(|()| set_link(CURRENT, name))
}

pub fn set_link(link: &str, release: &str) -> anyhow::Result<()> {
    let draft = files::suffixed(link.as_ref(), "new");
    files::remove(&draft)?;
    std::os::unix::fs::symlink(release, &draft).with_context(|| format!("cannot create symlink {link}"))?;
    rename_link(&draft, link)
}

pub fn rename_link(from: &Path, link: &str) -> anyhow::Result<()> {
    let renamed = fs::rename(from, link).and_then(|()| fs::File::open(RELEASES)?.sync_all());
    renamed.with_context(|| format!("cannot create symlink {link}"))
}

/// Whether a directory has the name and the contents of a release.
fn is_release(path: &Path) -> bool {
    let digest = path.to_str().and_then(|path| path.rsplit('-').next()).unwrap_or_default();
    digest.len() == 8 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()) && path.join("kubelet.env").exists()
}

/// Removes the releases that no link leads to. Other directories are left alone.
pub fn prune() -> anyhow::Result<()> {
    let kept = [target_of(CURRENT), target_of(PREVIOUS)];
    for entry in fs::read_dir(RELEASES)? {
        let entry = entry?;
        if entry.file_type()?.is_dir()
            && is_release(&entry.path())
            && !kept.contains(&entry.file_name().into_string().ok())
        {
            files::remove(entry.path())?;
        }
    }
    Ok(())
}
