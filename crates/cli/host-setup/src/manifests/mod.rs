//! Keeps a directory of manifests applied, and prunes the objects that were removed from it.
//!
//! Every control-plane host runs this on its own directory. They agree through one record per file name.

mod cluster;
mod directory;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

pub use self::cluster::PRUNE_ANNOTATION;
use self::cluster::{Applier, StoredRecord};
use self::directory::{Listing, Manifest};
use self::record::Inventory;
use crate::rest::Api;

/// Files are applied once they have not changed for this long.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Objects count as removed only after this long without a change, because a file may be half written.
const PRUNE_DELAY: Duration = Duration::from_secs(15);
/// How often changes that others made to the objects are undone.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_ERRORS_PER_FILE: usize = 10;

/// The status of the manifests, for `doctor` and the log.
#[derive(Debug, Default, PartialEq)]
pub struct Report {
    /// The number of files that at least one host has.
    pub files: usize,
    /// Read, parse and apply errors.
    pub errors: Vec<String>,
    /// Files that differ between hosts, and objects that were not pruned.
    pub warnings: Vec<String>,
}

/// Reads the results of all `hosts` from the cluster.
pub fn report(api: &Api, hosts: &[String]) -> anyhow::Result<Report> {
    let (records, mut report) = (StoredRecord::list(api)?, Report::default());
    for (file, StoredRecord { record, .. }) in &records {
        report.files += usize::from(!record.copies.is_empty());
        for host in hosts {
            report
                .errors
                .extend(record.errors.get(host).into_iter().flatten().map(|it| format!("{file} on {host}: {it}")));
            if record.copies.get(host).is_some_and(|digest| !digest.is_empty() && *digest != record.digest) {
                report.warnings.push(format!("{file} on {host} differs from the applied version"));
            }
        }
        report
            .warnings
            .extend(record.removed.values().map(|path| format!("{path} is no longer in {file}, but was kept")));
    }
    Ok(report)
}

/// Runs forever. `connect` also returns the names of the control-plane hosts.
pub fn keep_applied(
    dir: &Path,
    host: &str,
    connect: impl Fn() -> anyhow::Result<(Api, Vec<String>)>,
    log: fn(&str),
) -> ! {
    let (mut seen, mut due, mut delay, mut logged) =
        (Listing::new(), dir.exists().then(Instant::now), POLL_INTERVAL, Vec::new());
    let (mut settles, log) = (Instant::now(), |message: &str| log(&format!("{}: {message}", dir.display())));
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let listing = directory::list(dir);
        if listing != seen {
            (seen, due, delay, settles) = (listing, Some(Instant::now()), POLL_INTERVAL, Instant::now() + PRUNE_DELAY);
            continue;
        }
        if due.is_none_or(|due| Instant::now() < due) {
            continue;
        }
        let files = BTreeMap::from_iter(seen.keys().map(|name| (name.clone(), directory::read(&dir.join(name)))));
        if directory::list(dir) != seen {
            continue;
        }
        let is_settled = Instant::now() >= settles;
        let synced = connect().and_then(|(api, hosts)| {
            let mut records = sync(&api, host, &hosts, &files, is_settled)?;
            // An object may have moved into the file that failed.
            let has_failed = records.values().any(|it| hosts.iter().any(|host| it.record.errors.contains_key(host)));
            if !has_failed && !files.is_empty() {
                prune(&api, &mut records, &log)?;
            }
            report(&api, &hosts)
        });
        let Report { errors, warnings, .. } =
            synced.unwrap_or_else(|error| Report { errors: vec![format!("{error:#}")], ..Report::default() });
        (due, delay) = match errors.is_empty() {
            true if !is_settled => (Some(settles), POLL_INTERVAL),
            true => ((!files.is_empty()).then(|| Instant::now() + RESYNC_PERIOD), POLL_INTERVAL),
            false => (Some(Instant::now() + delay / 2), MAX_RETRY_DELAY.min(delay * 2)),
        };
        let messages = [errors, warnings].concat();
        messages.iter().filter(|it| !logged.contains(*it)).for_each(|it| log(it));
        logged = messages;
    }
}

/// Applies this host's files, and returns the updated records.
fn sync(
    api: &Api,
    host: &str,
    hosts: &[String],
    files: &BTreeMap<String, anyhow::Result<Manifest>>,
    is_settled: bool,
) -> anyhow::Result<BTreeMap<String, StoredRecord>> {
    let (mut records, mut applier) = (StoredRecord::list(api)?, Applier::new(api));
    let conflicts = directory::conflicts(files.iter().filter_map(|(name, it)| Some((&**name, it.as_ref().ok()?))));
    let mut foreign = BTreeMap::new();
    for (name, stored) in records.iter_mut().filter(|(name, _)| !files.contains_key(*name)) {
        stored.record.errors.remove(host);
        // An empty or missing directory is more likely a mistake than a wish to delete everything.
        if is_settled && !files.is_empty() {
            stored.record.observe_absence(host, hosts);
        }
        if stored.record.is_only_on_others(host, hosts) {
            foreign
                .extend(stored.record.objects.values().map(|path| (path.clone(), format!("{name} on another host"))));
        }
    }
    for (name, manifest) in files {
        let stored = records.entry(name.clone()).or_insert_with(|| StoredRecord::new(name));
        let errors = match manifest {
            Ok(manifest) if stored.record.observe(host, &manifest.digest, hosts) => {
                // The other hosts must stop applying their version first.
                stored.save(api)?;
                let rival = |index, path: &str| conflicts.get(&(&**name, index)).or(foreign.get(path)).cloned();
                let (applied, errors) = apply(&mut applier, manifest, &rival);
                stored.record.set_applied(applied, errors.is_empty() && is_settled);
                errors
            }
            Ok(_) => Vec::new(),
            Err(error) => {
                stored.record.copies.entry(host.to_owned()).or_default();
                vec![format!("{error:#}")]
            }
        };
        stored.record.errors.retain(|other, _| other != host && hosts.contains(other));
        stored.record.errors.extend((!errors.is_empty()).then(|| (host.to_owned(), errors)));
        stored.save(api)?;
    }
    // Deleted files are saved last, so that no other host prunes an object that has moved from one of them.
    records.values_mut().try_for_each(|stored| stored.save(api))?;
    Ok(records)
}

/// `rival` returns another place that has the object with this index and path.
fn apply(
    applier: &mut Applier<'_>,
    manifest: &Manifest,
    rival: &dyn Fn(usize, &str) -> Option<String>,
) -> (Inventory, Vec<String>) {
    let (mut applied, mut errors) = (Inventory::new(), Vec::new());
    let mut results = Vec::new();
    // Objects can depend on earlier kinds, so only consecutive objects of one kind are applied concurrently.
    for run in manifest.objects.chunk_by(|(_, one), (_, other)| one["kind"] == other["kind"]) {
        let targets = Vec::from_iter(run.iter().zip(results.len()..).map(|((_, object), index)| {
            let path = applier.path(object)?;
            match rival(index, &path) {
                Some(place) => anyhow::bail!("it is also in {place}: keep only one"),
                None => Ok((path, object)),
            }
        }));
        results.extend(applier.apply_all(targets));
    }
    for ((line, object), result) in manifest.objects.iter().zip(results) {
        match result {
            Ok((uid, path)) => drop(applied.insert(uid, path)),
            Err(error) if errors.len() < MAX_ERRORS_PER_FILE => {
                let (kind, name) = (object["kind"].as_str().unwrap_or_default(), api::meta::name(object));
                // A type error ends with the value.
                let error = format!("{error:#}");
                let shown = error.split_once(", got ").filter(|_| kind == "Secret").map_or(&*error, |(start, _)| start);
                errors.push(format!("line {line}: {kind} {name}: {shown:.500}"));
            }
            Err(_) => {}
        }
    }
    (applied, errors)
}

fn prune(api: &Api, records: &mut BTreeMap<String, StoredRecord>, log: &dyn Fn(&str)) -> anyhow::Result<()> {
    let wanted = BTreeSet::from_iter(records.values().flat_map(|it| it.record.objects.keys().cloned()));
    let mut outcome = Ok(());
    for stored in records.values_mut() {
        stored.record.removed.retain(|uid, path| {
            let is_done = if wanted.contains(uid) { Ok(true) } else { cluster::prune(api, uid, path, log) };
            !is_done.unwrap_or_else(|error| {
                outcome = Err(error);
                false
            })
        });
        stored.save(api)?;
    }
    outcome
}
