//! `scheduled-backups` and `restore-namespace`.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use backup_storage::encryption;
use backup_storage::s3::Folder;
use backup_storage::settings::{self, Settings};
use clap::{Args, Subcommand};
use host_setup::files::{self, PRIVATE};
use host_setup::{system, table};
use host_volumes::backups::{Backup, Catalog, format_age};
use namespace_restore::Backups;

use crate::backup::{self, copies, job, schedule};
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
        namespace_restore::run(&api, &self.options, backups, Some(&copies::host_config()?), &mut std::io::stdout())
            .map(drop)
    }
}

#[derive(Debug, Subcommand)]
pub enum ScheduledBackups {
    /// Back up every 12 hours on this node, and on control-plane nodes that join later
    Enable,
    /// Stop scheduled backups on this node, and on control-plane nodes that join later; existing backups are kept
    Disable,
    /// Back up the cluster and its volumes now, to another node or to S3. Older backups are pruned after verification
    Run {
        /// Leave out volumes that another control-plane node has backed up in the last two minutes
        #[arg(long)]
        skip_recent: bool,
    },
    /// List the scheduled backups of the cluster on this host and in S3, and the copies that this host stores for others
    List(Source),
    /// List the backups of volumes, on all nodes and in S3
    ListVolumes,
    /// Delete all backups of a volume, such as one that is no longer needed
    DeleteVolume {
        /// Name of the PersistentVolume, as printed by `list-volumes` before the @
        volume: String,
        /// Delete without prompting for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Write the key of the backups on other nodes, and of all volume backups, to a file
    ExportKey {
        /// Path of the age identity file to write
        file: PathBuf,
    },
    /// Decrypt a backup from S3, or a copy that this host stores, for `kubeadm restore`
    Download {
        /// Name or path of the backup, as printed by `list`
        name: String,
        /// Path of the backup archive to write; it must not exist
        file: PathBuf,
        /// File from `export-key` or, for S3, with the age private key of one of the backup's recipients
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
            Self::Run { skip_recent } => job::run(&Host::control_plane()?, skip_recent)?,
            Self::ListVolumes => list_volumes()?,
            Self::DeleteVolume { volume, force } => delete_volume(&volume, force)?,
            Self::ExportKey { file } => {
                copies::export_key(&Host::control_plane()?.api()?, &file)?;
                println!(
                    "Wrote {}. Move it off the cluster's hosts, and protect it like the root password.",
                    file.display()
                );
            }
            Self::Receive => backup::handover::receive(&Host::control_plane()?)?,
            Self::List(source) => {
                ensure!(nix::unistd::geteuid().is_root(), "only root can list backups");
                for name in backup::list(BACKUPS).iter().filter(|name| name.starts_with("scheduled-")) {
                    println!("local  {BACKUPS}/{name}");
                }
                copies::stored_on_host().iter().for_each(|path| println!("copy   {}", path.display()));
                for name in source.folder()?.map(|folder| folder.list("scheduled-")).transpose()?.unwrap_or_default() {
                    println!("s3     {name}");
                }
            }
            Self::Download { name, file, identity, source } => {
                ensure!(file.symlink_metadata().is_err(), "{} already exists", file.display());
                let mut copy: Box<dyn std::io::Read> = if name.contains('/') {
                    Box::new(std::fs::File::open(&name).with_context(|| format!("cannot open {name}"))?)
                } else {
                    let advice =
                        "S3 is not configured: set --config to a file with an s3 section, or pass a copy's path";
                    Box::new(source.folder()?.context(advice)?.get(&name)?)
                };
                let identity = files::text(identity)?;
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

fn list_volumes() -> anyhow::Result<()> {
    let api = Host::control_plane()?.api()?;
    let (catalog, now) = (Catalog::read(&api, &copies::host_config()?)?, api.server_time()?);
    catalog.warn_of_unavailable_stores(&[]);
    let mut all = catalog.backups(|_| true)?;
    all.sort_by(|a, b| a.record.claim.cmp(&b.record.claim));
    let row = |backup: &Backup| {
        let record = &backup.record;
        let state =
            record.inconsistency.as_ref().map_or_else(|| "verified".to_owned(), |why| format!("INCONSISTENT: {why}"));
        let (age, size) = (
            format!("{:.0} ({} ago)", record.time, format_age(record.time, now)),
            local_volumes::format_bytes(record.bytes),
        );
        [
            record.claim.clone(),
            record.name(),
            age,
            size,
            backup.location(),
            record.snapshot.chars().take(8).collect(),
            state,
        ]
    };
    print!(
        "{}",
        table::render(["PVC", "BACKUP", "TAKEN", "SIZE", "STORED ON", "SNAPSHOT", "STATE"], all.iter().map(row))
    );
    Ok(())
}

fn delete_volume(volume: &str, force: bool) -> anyhow::Result<()> {
    let catalog = Catalog::read(&Host::control_plane()?.api()?, &copies::host_config()?)?;
    catalog.warn_of_unavailable_stores(&[]);
    ensure!(
        catalog.has_backups(volume),
        "found no backups of a volume {volume:?}; see `scheduled-backups list-volumes`"
    );
    let question = format!("Delete all backups of {volume}?");
    ensure!(force || system::confirm(std::io::stderr(), &question)?, "nothing was deleted");
    catalog.delete_backups(volume)?.iter().for_each(|place| println!("Deleted {place}"));
    Ok(())
}
