//! The kubelet's operations on deleted volumes for administrators. `local_volumes::deleted` names their routes.

use std::collections::BTreeMap;

use kubelet_config::settings::Settings;
use local_volumes::Record;
use local_volumes::deleted_dir::{self, State};

use super::deleted;
use super::records::{LOCKS, RECORDS_CHANGED, Records};
use crate::directory::run_with_timeout;
use crate::mounts::path_error;
use crate::volume::Result;

/// Returns the volumes that this node has deleted and still keeps, and those that were brought back and that no pod has
/// mounted since.
pub async fn list_deleted_volumes(settings: &Settings) -> Result<Vec<Record>> {
    let mut found = BTreeMap::new();
    for (_, parent) in deleted::directories() {
        let own = parent.clone();
        let entries = run_with_timeout(&LOCKS, &parent, move || deleted_dir::entries(&own).map_err(path_error(&own)));
        let kept = entries.await?.into_iter().filter(|entry| entry.state == State::Kept).map(|entry| entry.record);
        found.extend(kept.filter(|it| it.node == settings.node_name).map(|it| (it.path.clone(), it)));
    }
    for record in Records(settings.root_dir.clone()).all() {
        if record.deletion.is_some() && exists(&record).await? {
            found.insert(record.path.clone(), record);
        }
    }
    Ok(found.into_values().collect())
}

/// Brings a deleted volume back. Also succeeds if it is back already.
pub async fn undelete_volume(settings: &Settings, name: &str) -> Result<()> {
    let (_lock, records) = (LOCKS.lock(name).await, Records(settings.root_dir.clone()));
    if let Some(record) = records.get(name).filter(|record| record.moved_to.is_none())
        && exists(&record).await?
    {
        return Ok(());
    }
    let kept = list_deleted_volumes(settings).await?.into_iter().find(|record| record.name() == name);
    let gone = || format!("node {} does not keep {name}; it may have been purged", settings.node_name);
    let record = kept.ok_or_else(gone)?;
    let is_back = run_with_timeout(&LOCKS, &record.path.clone(), move || records.undelete(&record)).await?;
    RECORDS_CHANGED.notify_one();
    is_back.then_some(()).ok_or_else(gone)
}

async fn exists(record: &Record) -> Result<bool> {
    let path = record.path.clone();
    run_with_timeout(&LOCKS, &record.path, move || Ok(path.exists())).await
}
