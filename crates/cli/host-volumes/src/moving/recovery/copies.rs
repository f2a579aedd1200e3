//! The copies from which a lost volume can be recovered.

use std::cmp::Reverse;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use local_volumes::Record;
use local_volumes::backups::Contents;
use local_volumes::moves::{Move, Phase};

use crate::backups::{Backup, Catalog};

#[derive(Clone)]
pub enum Origin {
    Backup(Box<Backup>),
    /// The PV that a move has left on a node.
    OldCopy {
        volume: String,
        node: String,
    },
}

#[derive(Clone)]
pub struct DataCopy {
    pub origin: Origin,
    pub time: Timestamp,
    /// The ID of the backup run or the move, which the copies of a pod's volumes share if they fit together.
    pub run: String,
    pub bytes: u64,
    pub files: u64,
    pub is_consistent: bool,
}

impl DataCopy {
    pub fn name(&self) -> String {
        match &self.origin {
            Origin::Backup(backup) => backup.record.name(),
            Origin::OldCopy { volume, .. } => volume.clone(),
        }
    }

    /// Returns the node that has the copy, unless it is in S3.
    pub fn node(&self) -> Option<&str> {
        match &self.origin {
            Origin::Backup(backup) => backup.repository.data.node(),
            Origin::OldCopy { node, .. } => Some(node),
        }
    }

    pub fn describe(&self) -> String {
        match &self.origin {
            Origin::Backup(backup) => {
                let kind = if self.is_consistent { "backup" } else { "INCONSISTENT backup" };
                format!("{kind} {} ({})", backup.record.number, backup.location())
            }
            Origin::OldCopy { node, .. } => format!("copy left by a move (node {node})"),
        }
    }
}

/// Returns the copies of a volume and of those that it has replaced, newest first.
pub fn find(catalog: &Catalog, volumes: &[PersistentVolume], lost: &Record) -> anyhow::Result<Vec<DataCopy>> {
    let is_earlier = |name: &str| lost.replaces.iter().any(|earlier| earlier == name);
    let backup = |backup: Backup| DataCopy {
        time: backup.record.time,
        run: backup.record.run.clone(),
        bytes: backup.record.bytes,
        files: backup.record.files,
        is_consistent: backup.record.is_consistent(),
        origin: Origin::Backup(Box::new(backup)),
    };
    let mut copies =
        Vec::from_iter(catalog.backups(|name| name == lost.name() || is_earlier(name))?.into_iter().map(backup));
    let reachable = catalog.reachable_nodes();
    for volume in volumes.iter().filter(|volume| volume.metadata.name.as_deref().is_some_and(is_earlier)) {
        let state = Move::of(volume).and_then(Result::ok).filter(|state| state.phase == Phase::Moved);
        let released = volume.status.as_ref().and_then(|status| Some(status.last_phase_transition_time.as_ref()?.0));
        let node = local_volumes::node_name(volume)
            .filter(|node| reachable.iter().any(|it| it.metadata.name.as_deref() == Some(node)));
        let (Some(Move { run, .. }), Some(time), Some(node), Some(name)) =
            (state, released, node, &volume.metadata.name)
        else {
            continue;
        };
        if let Some(Contents { bytes, files, .. }) = catalog.kubelets.call(node, name, "inspect")? {
            let origin = Origin::OldCopy { volume: name.clone(), node: node.to_owned() };
            let index = copies.iter().position(|copy| copy.time < time).unwrap_or(copies.len());
            copies.insert(index, DataCopy { origin, time, run, bytes, files, is_consistent: true });
        }
    }
    // Whatever the clocks said, a volume's own backups are newer than the copies of its predecessors.
    copies.sort_by_key(|copy| Reverse(matches!(&copy.origin, Origin::Backup(it) if it.record.volume == lost.name())));
    Ok(copies)
}
