//! A release is a directory with the programs, flags and configuration that a host runs. The units start from the
//! symlink `current`, so installing a package changes nothing by itself, and an upgrade or rollback is a single rename.

pub mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use fleet::version_of;
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use ring::digest::{SHA256, digest};

use self::state::{ReleaseLinks, UpgradeState};
use crate::config::Host;
use crate::daemons::{self, Daemon};
use crate::paths::{CURRENT, PREVIOUS, RELEASES, UPGRADE_ORIGIN_LINK};
use crate::user_files;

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
    /// The release of the installed package, for setting up a host. Its name does not depend on the user's files, so a
    /// failed `init` can be repeated after one of them is corrected.
    pub fn of(host: &Host) -> anyhow::Result<Self> {
        let mut release = Self::with_files(host, BTreeMap::new())?;
        release.files.extend(checksums(host)?);
        Ok(release)
    }

    /// The release of the installed package. An edit to a file that a flag names also makes it a new release.
    pub fn for_upgrade(host: &Host) -> anyhow::Result<Self> {
        Self::with_files(host, checksums(host)?)
    }

    /// Returns the current release if that has the same version and files.
    fn with_files(host: &Host, added: BTreeMap<String, String>) -> anyhow::Result<Self> {
        let from =
            std::env::current_exe()?.parent().context("cannot find the directory of the kubeadm binary")?.to_owned();
        let version = files::text(from.join("version"))
            .context("this kubeadm binary was not installed from the coxswain package (build one with hack/package)")?;
        let release = Self::new(host, from, version.trim(), added)?;
        // An address or version change rewrites the files of a release, so its name no longer has their digest.
        Ok(match target_of(CURRENT).filter(|name| version_of(name) == version.trim()) {
            Some(name) if release.changes().is_empty() => Self { name, ..release },
            _ => release,
        })
    }

    pub fn new(host: &Host, from: PathBuf, version: &str, mut files: BTreeMap<String, String>) -> anyhow::Result<Self> {
        files.extend(daemons::release_files(host)?);
        let digest = digest(&SHA256, format!("{files:?}").as_bytes());
        let name = format!("{version}-{}", hex::encode(&digest.as_ref()[..4]));
        Ok(Self { name, from, programs: daemons::of(host).map(Daemon::program).collect(), files })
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

/// Returns the checksum files of the daemons whose flags name files of the user.
fn checksums(host: &Host) -> anyhow::Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::<String, String>::new();
    for daemon in daemons::of(host) {
        for path in user_files::shared_files(host, daemon.extra_args(host)) {
            let contents = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let line = format!("{}  {}\n", hex::encode(digest(&SHA256, &contents)), path.display());
            all.entry(daemon.checksum_file()).or_default().push_str(&line);
        }
    }
    Ok(all)
}

/// Returns the release that a unit was started from. It stays there while later releases do not affect it.
fn running_release(unit: &str) -> Option<String> {
    system::running_directory(unit, RELEASES.as_ref())
}

/// Whether a daemon has the same program and settings in two releases.
fn is_unaffected(daemon: &Daemon, from: &str, to: &str) -> bool {
    let inputs = |release: &str| {
        Vec::from_iter(daemon.inputs().iter().map(|name| fs::read(Path::new(RELEASES).join(release).join(name)).ok()))
    };
    version_of(from) == version_of(to) && inputs(from) == inputs(to)
}

/// Returns the units that must restart for the host to run the release `to`: all, unless that is installed.
pub fn outdated_units(host: &Host, to: &str) -> Vec<&'static str> {
    let is_outdated = |it: &&Daemon| running_release(it.name).is_none_or(|from| !is_unaffected(it, &from, to));
    daemons::of(host).filter(is_outdated).map(|daemon| daemon.name).collect()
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
    let outdated = |it: &Daemon| running_release(it.name).filter(|from| !is_unaffected(it, from, &links.current));
    let stale = daemons::of(now).find_map(outdated).map(|name| (name.clone(), host(&name).is_ok()));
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

/// Removes the releases that no link leads to and no daemon runs. Other directories are left alone.
pub fn prune() -> anyhow::Result<()> {
    let mut kept = vec![target_of(CURRENT), target_of(PREVIOUS)];
    kept.extend(daemons::all().into_iter().map(running_release));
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
