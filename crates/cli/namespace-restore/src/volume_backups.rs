//! Offers the backups of volumes as data for the PVCs that have no other.

use std::collections::BTreeMap;

use anyhow::ensure;
use api::meta;
use host_volumes::backups::{self, Backup, Catalog};
use jiff::Timestamp;

use crate::object::{PVC, text, type_of};
use crate::request::Options;
use crate::saved::Saved;
use crate::volumes::{State, Volume};

/// Returns the names that the data of a volume has had, before and after moves and recoveries.
fn lineage<'a>(existing: &'a [Volume], name: &'a str) -> Vec<&'a str> {
    let related = existing.iter().filter(|it| it.name == name || it.replaces.iter().any(|earlier| earlier == name));
    let names = related.flat_map(|it| it.replaces.iter().chain([&it.name]));
    names.map(String::as_str).chain([name]).collect()
}

/// Returns a future volume for each saved PVC that has a consistent backup, or for the backup that the user has named.
/// Each is from the newest run that has all volumes of its pods or, given the `time` of the objects, the nearest.
pub fn find(
    catalog: &Catalog,
    saved: &[Saved],
    existing: &[Volume],
    options: &Options,
    time: Option<Timestamp>,
) -> anyhow::Result<Vec<Volume>> {
    let objects = |kind| saved.iter().map(|saved| &saved.object).filter(move |object| type_of(object) == kind);
    let claims = Vec::from_iter(objects(PVC).map(|claim| {
        let volume = options.volume.as_deref().unwrap_or(text(&claim["spec"]["volumeName"]));
        (format!("{}/{}", options.namespace, meta::name(claim)), volume, text(&claim["spec"]["storageClassName"]))
    }));
    let is_needed = |name: &str| {
        let continues =
            |wanted: &str| wanted.split('@').next() == Some(name) || lineage(existing, wanted).contains(&name);
        claims.iter().any(|(_, wanted, _)| continues(wanted))
    };
    let all = catalog.backups(is_needed)?;
    let candidates = |wanted: &str| {
        let names = if options.volume.is_some() { vec![wanted] } else { lineage(existing, wanted) };
        let is_wanted = |it: &&Backup| {
            it.record.name() == wanted || (names.contains(&&*it.record.volume) && it.record.is_consistent())
        };
        let mut found = Vec::from_iter(all.iter().filter(is_wanted));
        found.sort_by_key(|backup| time.map(|time| backup.record.time.duration_since(time).abs()));
        found
    };
    if let Some(named) = options.volume.as_deref().filter(|name| name.contains('@')) {
        ensure!(!candidates(named).is_empty(), "found no backup {named}; see `kubeadm scheduled-backups list-volumes`");
    }
    let pods = Vec::from_iter(objects(("", "Pod")).map(|pod| backups::claims_of_pod(pod).collect()));
    let (mut volumes, mut nodes) = (Vec::new(), BTreeMap::new());
    for group in backups::group_by_pods(claims, |(key, ..)| key, &pods) {
        let copies = Vec::from_iter(group.iter().map(|(_, wanted, _)| candidates(wanted)));
        let (chosen, is_one_run) = backups::newest_of_one_run(&copies, |backup| &backup.record.run);
        for ((claim, wanted, class), backup) in group.into_iter().zip(chosen).filter(|_| is_one_run) {
            // Volumes that were on one node stay together.
            let node =
                backup.and_then(|it| nodes.entry(&it.record.node).or_insert_with(|| catalog.node_for(it)).clone());
            volumes.extend(backup.zip(node).map(|(backup, node)| Volume {
                name: backups::new_volume_name(),
                claim,
                class: class.to_owned(),
                replaces: vec![wanted.to_owned()],
                since: Some(backup.record.time),
                state: State::Backup { backup: Box::new(Backup::clone(backup)), node },
            }));
        }
    }
    Ok(volumes)
}
