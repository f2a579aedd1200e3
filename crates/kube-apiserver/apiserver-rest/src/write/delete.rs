//! Deletes an object: preconditions, grace periods, finalizers and propagation.

use api::status::GroupResource;
use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::options::{Deletion, Propagation};
use apiserver_model::{object, validation};
use apiserver_request::request::Writer;
use apiserver_storage::objects::{Current, Swapped};
use apiserver_storage::store::Written;
use bytes::Bytes;
use jiff::SignedDuration;
use serde_json::{Value, json};

use super::deps::WriteDeps;
use super::pending::strip_to_identity;
use super::{WriteContext, crd};

/// Grace periods are capped at 100 years, because a larger value from a client could overflow the clock.
const MAX_GRACE_SECONDS: i64 = 100 * 365 * 24 * 3600;
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

pub struct Deleted {
    pub bytes: Bytes,
    pub uid: String,
    /// Whether the object was removed from the store, rather than marked for deletion.
    pub gone: bool,
}

/// Deletes one object, or marks it for deletion.
pub async fn one(
    api: &dyn WriteContext,
    kind: &Kind,
    writer: &Writer<'_>,
    namespace: &str,
    name: &str,
    options: &Deletion,
) -> Result<Deleted, ApiError> {
    delete(&WriteDeps::of(api, kind), kind, writer, namespace, name, options).await
}

/// Deletes or marks an object of a kind in its storage version, retrying after conflicts.
pub(crate) async fn delete(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    writer: &Writer<'_>,
    namespace: &str,
    name: &str,
    options: &Deletion,
) -> Result<Deleted, ApiError> {
    let gr = kind.row.group_resource();
    let key = deps.objects.key(namespace, name);
    let mut lock =
        if options.resource_version.is_some() { None } else { Some(deps.locks.lock_if_contended(&key).await) };
    let mut current = deps.objects.read_for_write(kind, namespace, name, writer.dry_run).await?;
    loop {
        let Some(mut old) = current else { return Err(ApiError::not_found(gr, name)) };
        match try_delete(deps, kind, writer, &mut old, options).await {
            Ok((Swapped::Done(bytes), gone)) => {
                return Ok(Deleted { bytes, uid: meta::uid(&old.value).to_owned(), gone });
            }
            Ok((Swapped::Conflict(newer), _)) => {
                current = deps.objects.after_conflict(kind, namespace, name, lock.as_mut(), newer).await?;
            }
            Err(error) if !old.live => current = deps.objects.newer(kind, namespace, name, &old, error).await?,
            Err(error) => return Err(error),
        }
    }
}

async fn try_delete(
    deps: &WriteDeps<'_>,
    kind: &Kind,
    writer: &Writer<'_>,
    old: &mut Current,
    options: &Deletion,
) -> Result<(Swapped, bool), ApiError> {
    check_preconditions(kind, &old.value, options)?;
    let grace = grace_period(kind, &old.value, options)?;
    // As upstream, admission sees the options of a collection delete as they were sent.
    let is_collection = writer.request.is_some_and(|request| request.info.verb == "deletecollection");
    let shown = Deletion {
        grace_period_seconds: grace.filter(|_| !is_collection).or(options.grace_period_seconds),
        ..options.clone()
    };
    deps.admission.delete(kind, writer, &old.value, &shown).await?;
    let propagation = propagation(kind, &old.value, writer, options);
    let before = copy_deletion_fields(kind, &old.value);
    let marked = mark(kind, &before, writer, propagation, grace);
    let is_changed = marked != before;
    drop(before);
    // A namespace always becomes Terminating first, even if it has no finalizers.
    let begins = kind.is("", "namespaces") && !meta::is_deleting(&old.value);
    if is_removable(kind, &marked) && !begins {
        // Kinds without graceful deletion are removed without a deletionTimestamp.
        if grace.is_some() {
            replace_top_level_fields(&mut old.value, marked);
        }
        let done = if grace.is_some() && is_changed && !writer.dry_run {
            Box::pin(mark_and_remove(deps, kind, &old.value, old.revision)).await?
        } else {
            deps.objects.delete_if_unchanged(kind, &old.value, old.revision, writer.dry_run).await?
        };
        if matches!(done, Swapped::Done(_)) {
            deps.release_deleted_service(kind, &old.value, writer.dry_run).await;
        }
        return Ok((done, true));
    }
    if !is_changed {
        return Ok((deps.objects.finish_noop(kind, old).await?, false));
    }
    replace_top_level_fields(&mut old.value, marked);
    let encoded = deps.objects.encode(kind, &old.value).await?;
    strip_to_identity(&mut old.value);
    Ok((deps.objects.write(kind, &encoded, old.revision.into(), writer.dry_run).await?, false))
}

/// Copies the top-level fields that [`mark`] and [`is_removable`] use, without `managedFields`.
fn copy_deletion_fields(kind: &Kind, object: &Value) -> Value {
    if kind.is("", "namespaces") || kind.is(crd::GROUP, crd::PLURAL) {
        return object::without_managed_fields(object);
    }
    object::copy_fields(object, |part| part == "metadata")
}

/// Replaces top-level fields of an object, keeping its `managedFields`.
fn replace_top_level_fields(object: &mut Value, mut parts: Value) {
    meta::metadata_mut(&mut parts).extend(meta::metadata_mut(object).remove_entry("managedFields"));
    if let (Value::Object(fields), Value::Object(parts)) = (object, parts) {
        fields.extend(parts);
    }
}

/// Writes the deletionTimestamp and then deletes, so that watchers see it even with a grace period of zero.
async fn mark_and_remove(deps: &WriteDeps<'_>, kind: &Kind, marked: &Value, at: u64) -> Result<Swapped, ApiError> {
    let key = deps.objects.key(meta::namespace(marked), meta::name(marked));
    let encoded = object::encode(marked);
    // The write fails after a conflict, which the removal detects too, or if the store is full.
    let Ok(Written::At(at)) = deps.objects.put(kind, &key, &encoded, at.into()).await else {
        return deps.objects.remove(kind, &key, &encoded, at).await;
    };
    Ok(match deps.objects.remove(kind, &key, &encoded, at).await? {
        // Another client saw the deletionTimestamp and removed the object first. A new object of the same name must
        // stay.
        Swapped::Conflict(now) if now.as_ref().is_none_or(|now| meta::uid(&now.value) != meta::uid(marked)) => {
            Swapped::Done(object::with_revision(&encoded, at))
        }
        other => other,
    })
}

pub(crate) fn check_preconditions(kind: &Kind, object: &Value, options: &Deletion) -> Result<(), ApiError> {
    // In this error, upstream names the kind instead of the resource.
    let (gr, name) = (GroupResource { group: &kind.row.group, resource: &kind.row.kind }, meta::name(object));
    if let Some(uid) = options.uid.as_deref().filter(|uid| *uid != meta::uid(object)) {
        let why = format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been \
             deleted and then recreated",
            meta::uid(object)
        );
        return Err(ApiError::conflict(gr, name, &why));
    }
    let version = meta::resource_version(object);
    if let Some(given) = options.resource_version.as_deref().filter(|given| *given != version) {
        let why = format!(
            "the ResourceVersion in the precondition ({given}) does not match the ResourceVersion in record \
             ({version}). The object might have been modified"
        );
        return Err(ApiError::conflict(gr, name, &why));
    }
    Ok(())
}

/// Returns the grace period in seconds, or `None` for kinds without graceful deletion.
fn grace_period(kind: &Kind, object: &Value, options: &Deletion) -> Result<Option<i64>, ApiError> {
    // Only these fields decide a pod's grace period, so its containers and volumes are not decoded.
    let excerpt = (kind.is("", "pods") && object["spec"].is_object()).then(|| {
        let (node, seconds) = (&object["spec"]["nodeName"], &object["spec"]["terminationGracePeriodSeconds"]);
        let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": seconds});
        json!({"spec": spec, "status": {"phase": object["status"]["phase"]}})
    });
    let default = kind
        .strategy
        .grace_period_seconds(excerpt.as_ref().unwrap_or(object))
        .map_err(|e| validation::decode_error(&kind.row, &e))?;
    let Some(default) = default else { return Ok(None) };
    let granted = object["metadata"]["deletionGracePeriodSeconds"].as_i64();
    let asked = options.grace_period_seconds.or(granted).unwrap_or(default);
    // A pod that is unscheduled or finished needs no grace period.
    let phase = object.pointer("/status/phase").and_then(Value::as_str).unwrap_or_default();
    let unscheduled = object.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default().is_empty();
    if granted.is_none() && (unscheduled || matches!(phase, "Succeeded" | "Failed")) {
        return Ok(Some(0));
    }
    Ok(Some(if asked < 0 { 1 } else { asked.min(MAX_GRACE_SECONDS) }))
}

fn mark(kind: &Kind, old: &Value, writer: &Writer<'_>, propagation: Propagation, grace: Option<i64>) -> Value {
    let mut object = old.clone();
    let seconds = grace.unwrap_or(0);
    let before = old.pointer("/metadata/deletionGracePeriodSeconds").and_then(Value::as_i64);
    let since = meta::deletion_timestamp(old);
    // An object that is already terminating is left unchanged, unless the grace period is shortened.
    let waits = before.map_or(has_spec_finalizers(kind, old), |before| before > 0 && seconds >= before);
    if since.is_some() && waits {
        return object;
    }
    set_propagation(&mut object, propagation);
    if let (Some(since), Some(before)) = (since, before) {
        // A later delete can shorten the grace period and never lengthens it.
        if grace.is_none() || seconds >= before {
            return object;
        }
        let when = since - SignedDuration::from_secs(before - seconds);
        // An overdue pod gets one more second. Only a grace period of zero removes it without its kubelet.
        let seconds = if when < writer.now { seconds.min(1) } else { seconds };
        set_deletion(&mut object, when.max(writer.now), seconds);
        return object;
    }
    if since.is_some() {
        return object;
    }
    set_deletion(&mut object, writer.now + SignedDuration::from_secs(seconds), seconds);
    let is_definition = kind.is(crd::GROUP, crd::PLURAL);
    if meta::generation(&object) > 0 && !is_definition {
        let generation = meta::generation(&object) + 1;
        meta::metadata_mut(&mut object).insert("generation".to_owned(), generation.into());
    }
    if kind.is("", "namespaces") {
        object["status"]["phase"] = "Terminating".into();
        meta::metadata_mut(&mut object).remove("deletionGracePeriodSeconds");
    }
    if is_definition {
        meta::metadata_mut(&mut object).remove("deletionGracePeriodSeconds");
        crd::mark_terminating(&mut object, writer.now);
    }
    object
}

fn set_deletion(object: &mut Value, when: jiff::Timestamp, seconds: i64) {
    let metadata = meta::metadata_mut(object);
    metadata.insert("deletionTimestamp".to_owned(), meta::format_time(when).into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), seconds.into());
}

/// Returns the requested propagation policy, or else the one that the finalizers imply, or else the kind's default.
fn propagation(kind: &Kind, object: &Value, writer: &Writer<'_>, options: &Deletion) -> Propagation {
    // The garbage collector ignores Events, and would never remove its finalizer.
    if kind.is("", "events") {
        return Propagation::Default;
    }
    let decided = meta::finalizers(object).iter().any(|f| *f == ORPHAN || *f == FOREGROUND);
    if options.propagation != Propagation::Default || decided || !kind.strategy.flags().orphans_by_default {
        return options.propagation;
    }
    if kind.is("batch", "jobs") {
        writer.warn(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove \
             them or set propagationPolicy=Orphan to suppress this warning"
                .to_owned(),
        );
    }
    Propagation::Orphan
}

/// Passes the propagation policy to the garbage collector as a finalizer.
fn set_propagation(object: &mut Value, propagation: Propagation) {
    let wanted = match propagation {
        Propagation::Default => return,
        Propagation::Background => None,
        Propagation::Foreground => Some(FOREGROUND),
        Propagation::Orphan => Some(ORPHAN),
    };
    let held = meta::finalizers(object);
    let missing = wanted.filter(|wanted| !held.contains(wanted));
    let kept = held.into_iter().filter(|f| Some(*f) == wanted || (*f != ORPHAN && *f != FOREGROUND));
    let finalizers: Vec<Value> = kept.chain(missing).map(Value::from).collect();
    let metadata = meta::metadata_mut(object);
    if finalizers.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers".to_owned(), finalizers.into());
    }
}

/// Returns whether a marked object has no grace period or finalizers left.
fn is_removable(kind: &Kind, object: &Value) -> bool {
    let grace = object.pointer("/metadata/deletionGracePeriodSeconds").and_then(Value::as_i64).unwrap_or(0);
    grace == 0 && meta::finalizers(object).is_empty() && !has_spec_finalizers(kind, object)
}

/// A namespace has finalizers in its spec too. Once they are gone, it is deleted like anything else.
fn has_spec_finalizers(kind: &Kind, object: &Value) -> bool {
    let spec = object.pointer("/spec/finalizers").and_then(Value::as_array);
    kind.is("", "namespaces") && spec.is_some_and(|f| !f.is_empty())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use apiserver_model::catalog::Catalog;
    use apiserver_model::user::User;

    use super::*;

    fn kind(plural: &str) -> Arc<Kind> {
        Catalog::builtin().find("", "v1", plural).expect("built in").clone()
    }

    fn check(plural: &str, object: Value, options: Deletion, expected: (bool, Value, Value)) {
        let (kind, user) = (kind(plural), User::loopback());
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        let writer = Writer { user: &user, now, dry_run: false, request: None };
        let grace = grace_period(&kind, &object, &options).expect("fits");
        let marked = mark(&kind, &object, &writer, propagation(&kind, &object, &writer, &options), grace);
        let metadata = &marked["metadata"];
        let got = (is_removable(&kind, &marked), metadata["deletionTimestamp"].clone(), metadata["finalizers"].clone());
        assert_eq!(got, expected);
    }

    #[test]
    fn marks_again() {
        let since = "2025-12-31T00:00:00Z";
        let asking = |propagation| Deletion { propagation, ..Deletion::default() };
        let going = |finalizers: Value, spec: Value| json!({"metadata": {"deletionTimestamp": since, "finalizers": finalizers}, "spec": spec});
        let held = going(json!([ORPHAN, "x/y"]), json!({}));
        check("services", held, asking(Propagation::Orphan), (false, json!(since), json!([ORPHAN, "x/y"])));
        let full = going(json!([FOREGROUND]), json!({"finalizers": ["kubernetes"]}));
        check("namespaces", full, asking(Propagation::Background), (false, json!(since), json!([FOREGROUND])));
        let empty = going(json!([FOREGROUND]), json!({}));
        check("namespaces", empty, asking(Propagation::Background), (true, json!(since), Value::Null));
    }

    #[test]
    fn a_shorter_grace_period_may_be_over() {
        let (pods, user) = (kind("pods"), User::loopback());
        let now = "2026-01-01T00:00:10Z".parse().expect("a time");
        let writer = Writer { user: &user, now, dry_run: false, request: None };
        let pod = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:30Z", "deletionGracePeriodSeconds": 30}});
        for (asked, left) in [(20, 20), (5, 1), (0, 0)] {
            let marked = mark(&pods, &pod, &writer, Propagation::Default, Some(asked));
            assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"].as_i64(), Some(left));
        }
    }

    #[test]
    fn marks() {
        let plain = || json!({"metadata": {"name": "a"}});
        check("configmaps", plain(), Deletion::default(), (true, json!("2026-01-01T00:00:00Z"), Value::Null));
        let foreground = Deletion { propagation: Propagation::Foreground, ..Deletion::default() };
        check("configmaps", plain(), foreground.clone(), (false, json!("2026-01-01T00:00:00Z"), json!([FOREGROUND])));
        let orphan = Deletion { propagation: Propagation::Orphan, ..Deletion::default() };
        let held = json!({"metadata": {"name": "a", "finalizers": ["x/y", FOREGROUND]}});
        check("configmaps", held.clone(), orphan, (false, json!("2026-01-01T00:00:00Z"), json!(["x/y", ORPHAN])));
        check(
            "configmaps",
            held,
            Deletion::default(),
            (false, json!("2026-01-01T00:00:00Z"), json!(["x/y", FOREGROUND])),
        );
        let namespace = json!({"metadata": {"name": "a"}, "spec": {"finalizers": ["kubernetes"]}});
        let deleted = json!("2026-01-01T00:00:00Z");
        check("replicationcontrollers", plain(), Deletion::default(), (false, deleted, json!([ORPHAN])));
        let background = Deletion { propagation: Propagation::Background, ..Deletion::default() };
        check("replicationcontrollers", plain(), background, (true, json!("2026-01-01T00:00:00Z"), Value::Null));
        check("namespaces", namespace, Deletion::default(), (false, json!("2026-01-01T00:00:00Z"), Value::Null));
    }
}
