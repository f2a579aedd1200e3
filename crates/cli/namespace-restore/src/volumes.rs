//! Chooses the source of a restored PVC's data.

use std::collections::BTreeSet;

use api::meta;
use host_volumes::backups::Backup;
use host_volumes::deleted::Kept;
use jiff::Timestamp;
use local_volumes::Record;
use local_volumes::moves::{Move, Phase};
use serde_json::Value;

use crate::object::{age_since, text};

#[derive(Clone, Debug)]
pub enum State {
    /// The volume was deleted, and its node still has the data.
    Kept(Box<Kept>),
    /// The PV exists and its PVC does not. Its `claimRef` may be changed while it has this resource version.
    Released(String),
    /// Like `Released`, for a PV that is not bound yet. It may be reserved for a PVC.
    Available(String),
    InUse,
    /// The PVC is gone, and the policy is `Delete`. A built-in volume will then be kept.
    Deleting {
        is_built_in: bool,
    },
    /// A Released PV whose PVC was moved or recovered to the volume `successor`. It is used only if the user names it.
    OldCopy {
        version: String,
        successor: String,
    },
    /// Any other old copy of a move, or the unfinished copy of a move or a restore.
    Stale,
    /// The volume does not exist yet. It would be restored from a backup, on this node.
    Backup {
        backup: Box<Backup>,
        node: String,
    },
}

#[derive(Clone, Debug)]
pub struct Volume {
    pub name: String,
    /// The PVC that uses it, last used it or has reserved it, as `NAMESPACE/NAME`.
    pub claim: String,
    pub class: String,
    /// The volumes from which the data was moved here.
    pub replaces: Vec<String>,
    /// When it was deleted or released.
    pub since: Option<Timestamp>,
    pub state: State,
}

impl Volume {
    pub fn kept(kept: Kept) -> Self {
        let Record { claim, storage_class: class, replaces, .. } = kept.record.clone();
        let (name, since) = (kept.record.name().to_owned(), Some(kept.deleted_at));
        let state =
            if kept.is_stale() || kept.record.is_partial() { State::Stale } else { State::Kept(Box::new(kept)) };
        Self { name, claim, class, replaces, since, state }
    }

    /// Describes a PV. `claim_uids` are those of the PVCs in `namespace`, listed after the PV was read.
    pub fn of(pv: &Value, namespace: &str, claim_uids: &BTreeSet<String>) -> Self {
        let (spec, record) = (&pv["spec"], codec::from_value(pv).ok().and_then(|pv| Record::of(&pv, "")));
        let [claim_namespace, claim_name, uid] = ["namespace", "name", "uid"].map(|it| text(&spec["claimRef"][it]));
        // The phase lags behind the deletion of the PVC.
        let is_released = matches!(text(&pv["status"]["phase"]), "Released" | "Failed")
            || (claim_namespace == namespace && !claim_uids.contains(uid));
        let version = meta::resource_version(pv).to_owned();
        let is_unfinished = codec::from_value(pv).is_ok_and(|pv| host_volumes::backups::is_unfinished_restore(&pv));
        let state = if let Some(moved) = record.as_ref().and_then(|it| it.moved_to.as_ref()).filter(|_| is_old_copy(pv))
        {
            State::OldCopy { version, successor: moved.volume.clone() }
        } else if is_unfinished || record.as_ref().is_some_and(|it| it.moved_to.is_some() || it.is_partial()) {
            State::Stale
        } else if !uid.is_empty() && !is_released {
            State::InUse
        } else if meta::is_deleting(pv) || (!uid.is_empty() && spec["persistentVolumeReclaimPolicy"] != "Retain") {
            State::Deleting { is_built_in: record.is_some() }
        } else if uid.is_empty() {
            State::Available(version)
        } else {
            State::Released(version)
        };
        Self {
            name: meta::name(pv).to_owned(),
            claim: if claim_name.is_empty() { String::new() } else { format!("{claim_namespace}/{claim_name}") },
            class: text(&spec["storageClassName"]).to_owned(),
            replaces: record.map(|record| record.replaces).unwrap_or_default(),
            since: meta::time(text(&pv["status"]["lastPhaseTransitionTime"])),
            state,
        }
    }

    /// Whether it has data, and no PVC uses it.
    pub fn is_free(&self) -> bool {
        matches!(self.state, State::Kept(_) | State::Released(_) | State::Available(_))
    }

    pub fn describe(&self, now: Timestamp) -> String {
        let age = String::from_iter(self.since.map(|since| format!(" {} ago", age_since(since, now))));
        match &self.state {
            State::Kept(kept) => {
                let size = local_volumes::format_bytes(kept.bytes);
                format!("volume {} ({size} on {}, deleted{age})", self.name, kept.node)
            }
            State::OldCopy { .. } => format!("volume {} (the old copy of a move or a recovery)", self.name),
            State::Released(_) => format!("volume {} (released{age})", self.name),
            State::Backup { backup, node } => {
                let (record, kind) = (&backup.record, if backup.record.is_consistent() { "" } else { "INCONSISTENT " });
                let size = local_volumes::format_bytes(record.bytes);
                format!("{kind}backup {} ({size}, taken{age}) on {node}", record.name())
            }
            _ => format!("volume {}", self.name),
        }
    }
}

fn is_old_copy(pv: &Value) -> bool {
    let state = codec::from_value(pv).ok().and_then(|pv| Move::of(&pv)?.ok());
    let is_kept = pv["spec"]["persistentVolumeReclaimPolicy"] == "Retain" && !meta::is_deleting(pv);
    is_kept && state.is_some_and(|state| state.phase == Phase::Moved)
}

/// The PVC that needs a volume.
pub struct Wanted<'a> {
    /// The volume that it was bound to. Empty if it was not bound when it was saved.
    pub volume: &'a str,
    /// Whether the user has named that volume instead.
    pub is_named: bool,
    pub created: Option<Timestamp>,
    /// Its former and new names, as `NAMESPACE/NAME`.
    pub claims: [String; 2],
}

/// Returns the volume with the PVC's data, or why there is none.
///
/// Another volume that once belonged to a PVC of that name may have unrelated data, so only the user can choose it.
pub fn choose<'a>(volumes: &'a [Volume], wanted: &Wanted<'_>) -> Result<&'a Volume, String> {
    let (name, [former, new]) = (wanted.volume, &wanted.claims);
    let named = volumes.iter().find(|volume| volume.name == name);
    let is_own = |volume: &Volume| volume.claim.is_empty() || wanted.claims.contains(&volume.claim);
    let is_successor = |volume: &&Volume| match volume.state {
        // An interrupted restore has reserved it.
        State::Available(_) => volume.claim == *new,
        _ if !volume.is_free() || volume.claim != *former => false,
        _ if name.is_empty() => wanted.created.is_some_and(|created| volume.since > Some(created)),
        _ => volume.replaces.iter().any(|replaced| replaced == name),
    };
    let successor = || volumes.iter().filter(is_successor).max_by_key(|volume| volume.since);
    let Some(volume) = named else { return successor().ok_or_else(|| format!("its volume {name} is gone")) };
    match volume.state {
        State::Kept(_) => Ok(volume),
        State::Released(_) | State::Available(_) if is_own(volume) => Ok(volume),
        State::Released(_) | State::Available(_) | State::InUse | State::Backup { .. } => {
            let reserved = successor().filter(|it| matches!(it.state, State::Available(_)));
            reserved.ok_or_else(|| format!("its volume {name} belongs to PVC {}", volume.claim))
        }
        State::Deleting { is_built_in: true } => Err(format!("its volume {name} waits for its node; try again later")),
        State::Deleting { is_built_in: false } => Err(format!("its volume {name} is being deleted")),
        State::OldCopy { .. } if wanted.is_named => Ok(volume),
        State::Stale | State::OldCopy { .. } => {
            successor().ok_or_else(|| format!("its volume {name} was moved, and the new one is not free"))
        }
    }
}

/// Returns the backup for a PVC that [`choose`] has found no volume for, unless a node is about to keep that volume.
pub fn choose_backup<'a>(volumes: &'a [Volume], wanted: &Wanted<'_>) -> Option<&'a Volume> {
    let is_pending =
        |it: &Volume| it.name == wanted.volume && matches!(it.state, State::Deleting { is_built_in: true });
    let backup = volumes.iter().find(|it| matches!(it.state, State::Backup { .. }) && it.claim == wanted.claims[0]);
    backup.filter(|_| !volumes.iter().any(is_pending))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pv(name: &str, claim: &str, uid: &str, phase: &str, policy: &str) -> Volume {
        let claim = claim.split_once('/').map(|(space, name)| json!({"namespace": space, "name": name, "uid": uid}));
        let pv = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {"claimRef": claim, "persistentVolumeReclaimPolicy": policy, "csi": {"driver": "d", "volumeHandle": "h"}},
            "status": {"phase": phase, "lastPhaseTransitionTime": "1970-01-01T00:00:10Z"}});
        Volume::of(&pv, "shop", &["live".to_owned()].into())
    }

    fn chosen(volumes: &[Volume], volume: &str, created: i64) -> Result<String, String> {
        let (created, claims) = (Timestamp::from_second(created).ok(), ["shop/data", "copy/data"].map(str::to_owned));
        choose(volumes, &Wanted { volume, is_named: false, created, claims }).map(|volume| volume.name.clone())
    }

    #[test]
    fn a_pv_is_taken_only_if_no_other_pvc_has_it() {
        for (claim, uid, phase, policy, expected) in [
            ("shop/data", "gone", "Released", "Retain", Ok("v")),
            ("shop/data", "gone", "Bound", "Retain", Ok("v")),
            ("copy/data", "", "Available", "Delete", Ok("v")),
            ("", "", "Available", "Retain", Ok("v")),
            ("shop/data", "live", "Bound", "Retain", Err("its volume v belongs to PVC shop/data")),
            ("copy/data", "other", "Bound", "Retain", Err("its volume v belongs to PVC copy/data")),
            ("other/data", "gone", "Released", "Retain", Err("its volume v belongs to PVC other/data")),
            ("other/data", "", "Available", "Retain", Err("its volume v belongs to PVC other/data")),
            ("shop/data", "gone", "Released", "Delete", Err("its volume v is being deleted")),
        ] {
            let found = chosen(&[pv("v", claim, uid, phase, policy)], "v", 0);
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{claim} {uid} {phase} {policy}");
        }
    }

    #[test]
    fn another_volume_is_taken_only_if_it_continues_the_data() {
        let other = pv("other", "shop/data", "gone", "Released", "Retain");
        let (moved, old_copy) = (
            Volume { replaces: vec!["v".to_owned()], ..other.clone() },
            Volume { name: "v".to_owned(), state: State::Stale, ..other.clone() },
        );
        for (volumes, name, created, expected) in [
            (vec![other.clone()], "v", 0, false),
            (vec![old_copy.clone(), other.clone()], "v", 0, false),
            (vec![old_copy, moved.clone()], "v", 0, true),
            (vec![moved], "v", 0, true),
            (vec![other.clone()], "", 5, true),
            (vec![other], "", 15, false),
        ] {
            assert_eq!(chosen(&volumes, name, created).ok().as_deref(), expected.then_some("other"), "{volumes:?}");
        }
    }
}
