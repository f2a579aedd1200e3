//! The course of the command: find the saved objects, show the plan, and carry it out.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::meta;
use host_setup::rest::Api;
use host_setup::{system, table};
use host_volumes::backups::{Catalog, Config};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::object::{Id, NAMESPACE, PVC, age_since, type_of};
use crate::plan::{self, Action, Cluster, Plan, Step};
use crate::progress::Log;
use crate::request::{Options, namespace_name};
use crate::saved::{self, Backup, Deletion, Origin, Saved};
use crate::volumes::{State, Volume};
use crate::{cluster, execute, history, volume_backups};

const TERMINATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The backups to restore from.
pub enum Backups<'a> {
    /// Only the object history is used.
    None,
    /// The user has chosen a point in time, so the object history is not used.
    Named(Backup),
    /// The first of these that has the namespace or PVC is used, together with the object history.
    NewestOf(Box<dyn Iterator<Item = anyhow::Result<Backup>> + 'a>),
}

/// Prints the plan and the progress to `out`, and returns the plan's steps as JSON.
///
/// # Errors
/// Fails without changing anything if there is nothing to restore from, or if the user declines. Also fails, after
/// restoring the rest, if an object could not be restored. The command can then be repeated.
pub fn run(
    api: &Api,
    options: &Options,
    backups: Backups<'_>,
    volume_backups: Option<&Config>,
    out: &mut dyn Write,
) -> anyhow::Result<Value> {
    let log = &mut Log(out);
    check_target(api, options, log)?;
    let time = if let Backups::Named(backup) = &backups { Some(backup.time) } else { None };
    let (mut saved, unreadable) = find_saved(api, options, backups, log)?;
    let mut volumes = cluster::volumes(api, &saved, options, log)?;
    if saved.is_empty() {
        saved.push(claim_from_volume(&volumes, options)?);
    }
    let has_claims = saved.iter().any(|saved| type_of(&saved.object) == PVC);
    let catalog = volume_backups.filter(|_| has_claims).map(|config| Catalog::read(api, config)).transpose()?;
    if let Some(catalog) = &catalog {
        catalog.warn_of_unavailable_stores(&[]);
        volumes.extend(volume_backups::find(catalog, &saved, &volumes, options, time)?);
    }
    let prefers_backups = time.is_some() && options.new_name.is_some();
    let cluster = Cluster { prefers_backups, ..cluster::read(api, &saved, volumes, options)? };
    let mut plan = plan::plan(saved, &cluster, options);
    execute::check(api, &mut plan, &cluster, options)?;
    print_plan(&plan, &unreadable, options, cluster.now, log);

    let mut missing =
        Vec::from_iter(plan.steps.iter().filter(|it| it.action == Action::Blocked).map(|it| it.id.clone()));
    let has_changes = plan.steps.iter().any(|step| changes_something(step, &cluster));
    if has_changes && !options.dry_run {
        ensure!(options.force || system::confirm(std::io::stderr(), "Restore?")?, "nothing was restored");
        missing.extend(execute::run(api, &plan, &cluster, catalog.as_ref(), options, log)?);
    }
    let mut missing = Vec::from_iter(missing.iter().map(|id| inspect::escape(&id.to_string())));
    missing.extend((!unreadable.is_empty()).then(|| format!("{} unreadable objects", unreadable.len())));
    if options.dry_run {
        log.line("Nothing was changed, because of --dry-run.");
    } else if !missing.is_empty() {
        bail!("not restored: {}. Fix the causes above, and run the command again", missing.join(", "));
    } else {
        log.line(if has_changes { "The restore is complete." } else { "Nothing is missing." });
    }
    let step = |[action, object, source, notes]: [String; 4]| json!({"action": action, "object": object, "source": source, "notes": notes});
    Ok(json!({"namespace": options.target(), "steps": Value::from_iter(plan.steps.iter().map(row).map(step))}))
}

fn changes_something(step: &Step, cluster: &Cluster) -> bool {
    let lacks_owners = |live| meta::annotation(live, execute::PENDING_OWNERS).is_some();
    match step.action {
        Action::Create => true,
        Action::Keep => step.volume.is_some() || cluster.existing.get(&step.id).is_some_and(lacks_owners),
        Action::Skip | Action::Blocked => false,
    }
}

/// Fails unless objects can be restored into the target namespace. Waits for one that is being deleted.
fn check_target(api: &Api, options: &Options, log: &mut Log<'_>) -> anyhow::Result<()> {
    let target = namespace_name(options.target()).map_err(|error| anyhow!("invalid --as: {error}"))?;
    ensure!(
        target != "kube-system" || options.pvc.is_some(),
        "cannot restore into kube-system, because that could bring back revoked tokens and retired keys"
    );
    let mut namespace = None;
    let is_usable = log.wait(&format!("the deletion of namespace {target} to finish"), TERMINATION_TIMEOUT, || {
        namespace = api.find(&format!("/api/v1/namespaces/{target}"))?;
        Ok(!namespace.as_ref().is_some_and(meta::is_deleting))
    })?;
    ensure!(is_usable, "namespace {target} is still Terminating; `coxswain why namespace/{target}` shows the cause");
    ensure!(
        namespace.is_some() || options.pvc.is_none(),
        "namespace {target} does not exist: create it, or restore all of it without --pvc"
    );
    Ok(())
}

/// Returns the objects to restore, and the errors of those that the backup has but cannot be read.
fn find_saved(
    api: &Api,
    options: &Options,
    backups: Backups<'_>,
    log: &mut Log<'_>,
) -> anyhow::Result<(Vec<Saved>, Vec<String>)> {
    let (namespace, now) = (&options.namespace, api.server_time()?);
    let wanted = options.pvc.as_ref().map_or_else(|| Id::new(NAMESPACE, namespace), |name| Id::new(PVC, name));
    let has_wanted = |backup: &Backup| {
        backup.objects.iter().any(|it| Id::of(it) == wanted && (wanted.is(PVC) || !meta::is_deleting(it)))
    };
    let deletion = match (&backups, &options.pvc) {
        (Backups::Named(_), _) => Ok(None),
        (_, Some(claim)) => history::claim_deletion(api, namespace, claim, options.volume.as_deref()),
        (_, None) => history::namespace_deletion(api, namespace, log),
    };
    let deletion = deletion.unwrap_or_else(|error| {
        log.line(&format!("warning: cannot read the object history: {error:#}"));
        None
    });
    let backup = match backups {
        Backups::Named(backup) if has_wanted(&backup) => Some(backup),
        Backups::Named(backup) => bail!("{} does not contain {wanted}, or it was being deleted", backup.path),
        Backups::NewestOf(all) if deletion.is_none() || options.pvc.is_none() => {
            let readable = all.filter_map(|it| it.inspect_err(|error| log.line(&format!("warning: {error:#}"))).ok());
            // A later backup has what was recreated since, perhaps by an interrupted restore.
            let predates = |backup: &Backup| deletion.as_ref().is_none_or(|deletion| backup.time <= deletion.time);
            readable.filter(predates).find(has_wanted)
        }
        Backups::NewestOf(_) | Backups::None => None,
    };
    if let Some(Deletion { time, .. }) = &deletion {
        log.line(&format!("Using the object history: {wanted} was deleted {} ago", age_since(*time, now)));
    }
    if let Some(Backup { path, time, .. }) = &backup {
        log.line(&format!("Using backup {path}, taken {} ago", age_since(*time, now)));
    }
    let mut backup = backup.unwrap_or_default();
    if options.pvc.is_some() {
        backup.objects.retain(|object| Id::of(object) == wanted);
        backup.unreadable.clear();
    }
    let unreadable = std::mem::take(&mut backup.unreadable);
    Ok((saved::merge(backup, deletion.unwrap_or_default()), unreadable))
}

/// Describes a PVC that was not saved, from its most recently deleted volume.
fn claim_from_volume(volumes: &[Volume], options: &Options) -> anyhow::Result<Saved> {
    let (namespace, prefix) = (&options.namespace, format!("{}/", options.namespace));
    let kept = volumes.iter().filter_map(|volume| match &volume.state {
        State::Kept(kept) => Some((kept.record.claim.strip_prefix(&prefix)?, kept)),
        _ => None,
    });
    let Some(claim) = &options.pvc else {
        let claims = Vec::from_iter(kept.map(|(claim, _)| claim)).join(", ");
        let hint = format!("; to restore the kept volumes of its PVCs ({claims}), create it and use --pvc");
        let hint = if claims.is_empty() { "" } else { &hint };
        bail!("found no backup of namespace {namespace}, and the object history has no deletion of it{hint}");
    };
    let is_wanted = |volume: &str| options.volume.as_ref().is_none_or(|wanted| wanted == volume);
    let kept = kept.filter(|(name, kept)| name == claim && is_wanted(kept.record.name())).map(|(_, kept)| kept);
    let manifest =
        kept.max_by_key(|kept| kept.deleted_at).and_then(|it| local_volumes::adoption_manifest(&it.record, None));
    let mut manifest =
        manifest.with_context(|| format!("found no backup, history or deleted volume of PVC {namespace}/{claim}"))?;
    Ok(Saved { object: manifest["items"][1].take(), origin: Origin::Volume })
}

fn row(step: &Step) -> [String; 4] {
    let action = match step.action {
        Action::Create => "create",
        Action::Keep => "keep",
        Action::Skip => "skip",
        Action::Blocked => "BLOCKED",
    };
    let source = match step.saved.origin {
        Origin::Backup | Origin::OutdatedSecret | Origin::DeletedEarlier => "backup",
        Origin::History | Origin::RedactedSecret => "history",
        Origin::Volume => "volume",
    };
    [action, &step.id.to_string(), source, &step.notes.join("; ")].map(inspect::escape)
}

fn print_plan(plan: &Plan, unreadable: &[String], options: &Options, now: Timestamp, log: &mut Log<'_>) {
    let table = table::render(["ACTION", "OBJECT", "FROM", "NOTES"], plan.steps.iter().map(row));
    format!("\n{table}\n").lines().for_each(|line| log.line(line));
    if plan.generated > 0 {
        log.line(&format!("Controllers recreate {} more objects, such as pods.", plan.generated));
    }
    unreadable.iter().for_each(|error| log.line(&format!("Left out: {error}")));
    for volume in &plan.unused {
        let claim = volume.claim.strip_prefix(&format!("{}/", options.namespace)).unwrap_or_default();
        let flags = format!("--pvc {claim} --volume {}", volume.name);
        log.line(&format!("Not used: {}. To restore it, pass {flags} [--as NEW_NAME]", volume.describe(now)));
    }
    if options.volume.is_none() && plan.steps.iter().any(|step| step.action == Action::Blocked && step.id.is(PVC)) {
        log.line("To go on without the data of blocked PVCs, pass --allow-empty-volumes.");
    }
}
