//! Runs the checks on every top-level object of a namespace or cluster, and groups the results by root cause.

use std::collections::BTreeSet;
use std::rc::Rc;

use jiff::Timestamp;
use serde_json::Value;

use crate::changes::{change, field_conflict};
use crate::checks::custom::monitor;
use crate::checks::nodes::pod_network;
use crate::checks::rules;
use crate::cluster::inventory::{LIMIT_REACHED, ScanInventory};
use crate::cluster::object::{Object as _, elapsed};
use crate::cluster::source::{self, Kind, Resource, Source};
use crate::custom_resources::catalog::{Catalog, Entry};
use crate::custom_resources::{operators, status};
use crate::evidence::investigation::Investigation;
use crate::evidence::{related, silence};
use crate::findings::outcome::Diagnosis;
use crate::findings::overview;
use crate::findings::report::Reference;
use crate::syntax::text;

/// A scan that cannot list one of these is inconclusive. Workloads come first, so that paths start at them.
const REQUIRED_KINDS: [Kind<'static>; 10] = [
    source::DEPLOYMENT,
    source::STATEFUL_SET,
    source::DAEMON_SET,
    source::REPLICA_SET,
    source::REPLICATION_CONTROLLER,
    source::CRON_JOB,
    source::JOB,
    source::POD,
    source::SERVICE,
    source::PVC,
];
const OPTIONAL_KINDS: [Kind<'static>; 9] = [
    source::INGRESS,
    source::GATEWAY,
    source::HTTP_ROUTE,
    source::GRPC_ROUTE,
    source::NETWORK_POLICY,
    source::HPA,
    source::PDB,
    source::RESOURCE_QUOTA,
    source::ROLE_BINDING,
];
const CLUSTER_SCOPED: [Kind<'static>; 5] =
    [source::NAMESPACE, source::PV, source::API_SERVICE, source::VALIDATING_WEBHOOKS, source::MUTATING_WEBHOOKS];
/// A backup or other run that ended this long ago is no longer reported.
const MAX_RUN_AGE_SECONDS: i64 = 86_400;
const CUSTOM_WARNINGS: &str = "type=Warning,involvedObject.kind!=Pod,reason!=PolicyViolation";
/// The limit of problems before grouping.
const MAX_PROBLEMS: usize = 20_000;

/// Diagnoses a namespace, or the cluster if `namespace` is `None`. Fails if its pods cannot be listed.
pub fn scan(source: &dyn Source, namespace: Option<&str>, now: Timestamp) -> Result<Diagnosis, String> {
    let scope = namespace.unwrap_or_default();
    let inventory = ScanInventory::new(source, scope, now)?;
    let mut cx = Investigation::new(&inventory, now, rules::apply);
    cx.inventory = Some(&inventory);
    let uids_with_warnings =
        cx.or_not_examined("the events of custom resources", uids_with_warnings(source, scope)).unwrap_or_default();
    cx.catalog = Catalog::new(source, namespace.is_none(), uids_with_warnings);
    let cluster_wide = |kinds: &'static [Kind<'static>]| kinds.iter().filter(|_| namespace.is_none());
    for kind in cluster_wide(&[source::NODE]).chain(&REQUIRED_KINDS) {
        let result = examine(&mut cx, &inventory, *kind, scope);
        cx.or_unchecked(kind.plural, result);
    }
    for kind in OPTIONAL_KINDS.iter().chain(cluster_wide(&CLUSTER_SCOPED)) {
        let result = examine(&mut cx, &inventory, *kind, scope);
        record_list_error(&mut cx, kind.plural, result);
    }
    // Only the names are listed, to detect decryption failures. The content is read for the pods that use it.
    for kind in [source::SECRET, source::CONFIG_MAP] {
        record_list_error(&mut cx, kind.plural, inventory.all_names(kind, scope).map(drop));
    }
    examine_custom(&mut cx, &inventory, namespace);
    let pods = inventory.table(source::POD, scope)?;
    cx.optional(|cx| {
        pod_network::check_duplicate_ips(cx, &pods);
        pod_network::check_probes(cx, &pods);
        pod_network::check_logs(cx);
    });
    field_conflict::check_history(&mut cx, scope);
    silence::mark_silenced(&mut cx);
    change::attach_causing_changes(&mut cx, scope);
    let subject = namespace.map_or("the cluster".to_owned(), |namespace| format!("namespace {namespace}"));
    let mut diagnosis = cx.finish(None, &subject);
    diagnosis.findings.sort_by_key(overview::sort_key);
    Ok(diagnosis)
}

/// Records a failed list of an optional kind. Unless the user may not read it or it is not served, the cluster may be at
/// fault, and the scan is inconclusive.
fn record_list_error(cx: &mut Investigation<'_>, what: &str, result: Result<(), String>) {
    match result {
        Ok(()) => {}
        Err(reason) if is_forbidden_or_unserved(&reason) => cx.not_examined(what, &reason),
        Err(reason) => cx.unchecked(what, &reason),
    }
}

fn is_forbidden_or_unserved(reason: &str) -> bool {
    ["forbidden", "403 Forbidden", "could not find the requested resource", "404 Not Found"]
        .iter()
        .any(|part| reason.contains(part))
}

/// The UIDs of the custom resources that have Warning events.
fn uids_with_warnings(source: &dyn Source, namespace: &str) -> Result<BTreeSet<String>, String> {
    let mut uids = BTreeSet::new();
    source.list(source::EVENT.within(namespace).fields(CUSTOM_WARNINGS), &mut |event| {
        let object = &event["involvedObject"];
        uids.extend((!operators::is_built_in(object.group())).then(|| object.scalar("/uid")));
    })?;
    Ok(uids)
}

fn examine_custom(cx: &mut Investigation<'_>, inventory: &ScanInventory<'_>, namespace: Option<&str>) {
    let is_done = |it: &Resource| OPTIONAL_KINDS.iter().any(|kind| kind.group == it.group && kind.kind == it.kind);
    let is_wanted = |it: &&Rc<Resource>| !is_done(it) && (it.namespaced || namespace.is_none());
    let kinds = cx.catalog.kinds().map(|all| Vec::from_iter(all.iter().filter(is_wanted).cloned()));
    let kinds = match kinds {
        Ok(kinds) => kinds,
        Err(reason) => return record_list_error(cx, "custom resources", Err(reason)),
    };
    let mut refused = Vec::new();
    for (kind, list) in kinds.iter().zip(cx.catalog.list(&kinds, namespace.unwrap_or_default())) {
        let (name, now) = (format!("{}.{}", kind.plural, kind.group), cx.now);
        let is_current =
            |object: &Value| object.is_deleted() || elapsed(status::end_time(object), now) < MAX_RUN_AGE_SECONDS;
        let result = list.and_then(|list| {
            if monitor::is_monitor(kind) {
                return examine(cx, inventory, kind.as_kind(), namespace.unwrap_or_default());
            }
            list.iter().filter_map(Entry::failing_object).filter(is_current).try_for_each(|object| {
                // Skip a failed run, such as a backup, if its owner has a status: that has the result after retries.
                let owner = status::end_time(&object).and_then(|_| related::owner(cx, &object));
                if owner.is_some_and(|owner| status::has_state(&owner)) { Ok(()) } else { follow(cx, &object) }
            })
        });
        match result {
            Err(reason) if is_forbidden_or_unserved(&reason) => refused.push((name, reason)),
            other => record_list_error(cx, &name, other),
        }
    }
    if let Some((_, reason)) = refused.first() {
        cx.not_examined(&text::list(refused.iter().map(|(name, _)| name)), reason);
    }
}

fn examine(
    cx: &mut Investigation<'_>,
    inventory: &ScanInventory<'_>,
    kind: Kind<'_>,
    namespace: &str,
) -> Result<(), String> {
    let table = inventory.table(kind, namespace)?;
    let has_controller = matches!(kind.kind, "Pod" | "ReplicaSet" | "Job");
    let mut rows = table.rows.iter().filter(|row| !(has_controller && row.is_dependent));
    rows.try_for_each(|row| follow(cx, &row.parse(kind)))
}

/// Diagnoses one top-level object, and keeps only root causes.
fn follow(cx: &mut Investigation<'_>, object: &Value) -> Result<(), String> {
    let first = cx.findings.len();
    if first >= MAX_PROBLEMS {
        return Err(LIMIT_REACHED.to_owned());
    }
    cx.reset_visited();
    cx.follow(object);
    for mut problem in cx.findings.split_off(first).into_iter().filter(|problem| !problem.meta.is_effect) {
        problem.affects.push(Reference::to(object));
        cx.findings.push(problem);
    }
    Ok(())
}
