//! `scheduled-backups` and `restore-namespace`.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use backup_storage::encryption;
use backup_storage::s3::Folder;
use backup_storage::settings::{self, Settings};
use clap::{Args, Subcommand};
use host_setup::files::{self, PRIVATE};
use namespace_restore::Backups;

use crate::backup::{self, job, schedule};
use crate::config::Host;
use crate::paths::BACKUPS;

#[derive(Debug, Args)]
pub struct RestoreNamespace {
    #[command(flatten)]
    options: namespace_restore::Options,
    /// Restore the objects as they are in this backup archive [default: the newest backup on this host that has
    /// them, and newer versions from the object history]
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

impl RestoreNamespace {
    pub fn run(self) -> anyhow::Result<()> {
        let (api, namespace) = (Host::control_plane()?.api()?, &self.options.namespace);
        let backups = match &self.from {
            Some(file) => Backups::Named(backup::namespace::read(file, namespace)?),
            None => Backups::NewestOf(Box::new(backup::namespace::read_all_on_host(namespace))),
        };
        namespace_restore::run(&api, &self.options, backups, &mut std::io::stdout()).map(drop)
    }
}

#[derive(Debug, Subcommand)]
pub enum ScheduledBackups {
    /// Back up every 12 hours on this node, and on control-plane nodes that join later
    Enable,
    /// Stop scheduled backups on this node, and on control-plane nodes that join later; existing backups are kept
    Disable,
    /// Take a scheduled backup now: verify it, prune older ones, and upload it if S3 is configured
    Run,
    /// List the scheduled backups on this host and in S3
    List(Source),
    /// Download a backup from S3 and decrypt it, for `kubeadm restore`
    Download {
        /// Name of the backup, as printed by `list`
        name: String,
        /// Path of the backup archive to write; it must not exist
        file: PathBuf,
        /// File with the age private key of one of the backup's recipients
        #[arg(long)]
        identity: PathBuf,
        #[command(flatten)]
        source: Source,
    },
    /// Check that a backup archive is intact and that its keys decrypt its Secrets
    Verify {
        /// Backup archive, scheduled or not
        file: PathBuf,
    },
    /// Fetch the backups of a control-plane node that is being reset; kube-certs runs this
    #[command(hide = true)]
    Receive,
}

#[derive(Debug, Args)]
pub struct Source {
    /// Backup settings with the S3 bucket and credentials [default: /etc/kubernetes/backup.yaml]
    #[arg(long)]
    config: Option<PathBuf>,
}

impl Source {
    fn folder(&self) -> anyhow::Result<Option<Folder>> {
        let path = self.config.as_deref().unwrap_or(settings::PATH.as_ref());
        ensure!(self.config.is_none() || path.exists(), "{} does not exist", path.display());
        Settings::read(path)?.s3.as_ref().map(Folder::new).transpose()
    }
}

impl ScheduledBackups {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Enable => {
                schedule::set_cluster_default(&Host::control_plane()?.api()?, true)?;
                schedule::enable()?;
                println!("Scheduled backups are enabled on this node. Repeat this on the other control-plane nodes.");
            }
            Self::Disable => {
                schedule::set_cluster_default(&Host::control_plane()?.api()?, false)?;
                schedule::disable()?;
                println!("Scheduled backups are disabled on this node. Repeat this on the other control-plane nodes.");
            }
            Self::Run => job::run(&Host::control_plane()?)?,
            Self::Receive => backup::handover::receive(&Host::control_plane()?)?,
            Self::List(source) => {
                ensure!(nix::unistd::geteuid().is_root(), "only root can list backups");
                for name in backup::list(BACKUPS).iter().filter(|name| name.starts_with("scheduled-")) {
                    println!("local  {BACKUPS}/{name}");
                }
                for name in source.folder()?.map(|folder| folder.list("scheduled-")).transpose()?.unwrap_or_default() {
                    println!("s3     {name}");
                }
            }
            Self::Download { name, file, identity, source } => {
                ensure!(file.symlink_metadata().is_err(), "{} already exists", file.display());
                let folder =
                    source.folder()?.context("S3 is not configured: set --config to a file with an s3 section")?;
                let (identity, mut copy) = (files::text(identity)?, folder.get(&name)?);
                files::write_with(&file, PRIVATE, |to| encryption::decrypt(&identity, &mut copy, to))?;
                println!("Wrote {}. It contains the cluster's private keys.", file.display());
            }
            Self::Verify { file } => {
                println!("{} is intact, and its {} Secrets decrypt", file.display(), backup::verify(&file)?);
            }
        }
        Ok(())
    }
}
