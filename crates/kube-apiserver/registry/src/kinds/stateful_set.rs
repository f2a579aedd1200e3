//! StatefulSet. Its pods mount the PVCs of its `volumeClaimTemplates`, so those count as volumes of the pod template.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec, StatefulSetStatus,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimStatus, PersistentVolumeClaimVolumeSource, PodTemplateSpec, Volume,
};

use super::reset_spec_or_status;
use crate::amounts::Amounts;
use crate::defaults::{fill, fill_text, template, volume};
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, items, maybe_name, maybe_non_negative, names, non_negative, one_of, resources, rolling,
    shown, spec, status, template as check, text, volume_claim,
};
use crate::warnings;

const MUTABLE_FIELDS_ONLY: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', \
    'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
    'minReadySeconds' are forbidden";

pub struct Rules;

impl Strategy for Rules {
    type Object = StatefulSet;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut StatefulSet) {
        let spec = &mut object.spec;
        fill_text(&mut spec.pod_management_policy, "OrderedReady");
        let strategy = spec.update_strategy.get_or_insert_with(StatefulSetUpdateStrategy::default);
        if text(&strategy.type_).is_empty() {
            strategy.type_ = Some("RollingUpdate".to_owned());
            fill(&mut strategy.rolling_update, Default::default());
        }
        if let (Some("RollingUpdate"), Some(update)) = (strategy.type_.as_deref(), &mut strategy.rolling_update) {
            fill(&mut update.partition, 0);
        }
        fill(&mut spec.persistent_volume_claim_retention_policy, Default::default());
        if let Some(policy) = &mut spec.persistent_volume_claim_retention_policy {
            fill_text(&mut policy.when_deleted, "Retain");
            fill_text(&mut policy.when_scaled, "Retain");
        }
        fill(&mut spec.replicas, 1);
        fill(&mut spec.service_name, String::new());
        fill(&mut spec.revision_history_limit, 10);
        template::template(&mut spec.template);
        for claim in spec.volume_claim_templates.iter_mut().flatten() {
            volume::default_pvc_spec(claim.spec.get_or_insert_default());
            let status = claim.status.get_or_insert_with(PersistentVolumeClaimStatus::default);
            fill_text(&mut status.phase, "Pending");
        }
        let status = object.status.get_or_insert_default();
        fill(&mut status.available_replicas, 0);
    }

    fn prepare_create(&self, object: &mut StatefulSet, _ctx: &Context) {
        object.status = Some(StatefulSetStatus { available_replicas: Some(0), ..StatefulSetStatus::default() });
    }

    fn prepare_update(&self, new: &mut StatefulSet, old: &StatefulSet, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &StatefulSet, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, &mut errs);
        validate_immutable_fields(&object.spec, &mut errs);
        errs
    }

    fn validate_update(&self, new: &StatefulSet, old: &StatefulSet, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            validate_status(new, old, &mut errs);
            return errs;
        }
        validate(&new.spec, &mut errs);
        if without_allowed_changes(&new.spec, &old.spec) != old.spec {
            errs.push(Error::forbidden(&spec(), MUTABLE_FIELDS_ONLY));
        }
        errs
    }

    fn warnings(&self, object: &StatefulSet) -> Vec<String> {
        let s = &object.spec;
        let mut found = warnings::template(&s.template, &spec().child("template"));
        for (path, claim) in items(&s.volume_claim_templates, &spec().child("volumeClaimTemplates")) {
            found.extend(claim.spec.iter().flat_map(|of| warnings::claim(of, &path)));
        }
        if s.revision_history_limit.is_some_and(i32::is_negative) {
            let advice = "a negative value retains all historical revisions; a value >= 0 is recommended";
            found.push(format!("spec.revisionHistoryLimit: {advice}"));
        }
        found
    }
}

/// Returns the new spec with the allowed changes undone.
fn without_allowed_changes(new: &StatefulSetSpec, old: &StatefulSetSpec) -> StatefulSetSpec {
    StatefulSetSpec {
        selector: new.selector.clone(),
        service_name: new.service_name.clone(),
        pod_management_policy: new.pod_management_policy.clone(),
        volume_claim_templates: claims_without_allowed_changes(new, old),
        ..old.clone()
    }
}

/// Returns the new PVC templates without the allowed changes: equivalent notations and, unlike upstream, a larger size.
fn claims_without_allowed_changes(new: &StatefulSetSpec, old: &StatefulSetSpec) -> Option<Vec<PersistentVolumeClaim>> {
    let mut claims = new.volume_claim_templates.clone()?;
    for (now, was) in claims.iter_mut().zip(old.volume_claim_templates.iter().flatten()) {
        let (Some(now), Some(was)) = (&mut now.spec, &was.spec) else { continue };
        // Unlike upstream, a template with both `dataSource` and `dataSourceRef` can be updated to only one of them.
        volume::keep_both_data_sources(now, was);
        let (Some(now), Some(was)) = (&mut now.resources, &was.resources) else { continue };
        resources::restore_list_notation(&mut now.requests, &was.requests);
        resources::restore_list_notation(&mut now.limits, &was.limits);
        let [size, old_size] = [&now.requests, &was.requests].map(|list| Amounts::of(list.as_ref()).get("storage"));
        if size > old_size
            && let Some(before) = was.requests.as_ref().and_then(|list| list.get("storage"))
        {
            now.requests.get_or_insert_default().insert("storage".to_owned(), before.clone());
        }
    }
    Some(claims)
}

fn validate(s: &StatefulSetSpec, errs: &mut ErrorList) {
    let policy = text(&s.pod_management_policy);
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let detail = "must be 'OrderedReady' or 'Parallel'";
        errs.push(Error::invalid(&spec().child("podManagementPolicy"), policy, detail));
    }
    if let Some(strategy) = &s.update_strategy {
        validate_strategy(strategy, &spec().child("updateStrategy"), errs);
    }
    retention(&s.persistent_volume_claim_retention_policy, &spec().child("persistentVolumeClaimRetentionPolicy"), errs);
    maybe_non_negative(s.replicas, &spec().child("replicas"), errs);
    maybe_non_negative(s.min_ready_seconds, &spec().child("minReadySeconds"), errs);

    let start = s.ordinals.as_ref().and_then(|o| o.start);
    maybe_non_negative(start, &spec().child("ordinals").child("start"), errs);
    check::workload(&s.selector, &s.template, "statefulset", errs);
    let path = spec().child("template");
    check::template(&template_with_pvc_volumes(s), &path, errs);
    check::check_long_running(&s.template, "StatefulSet", &path, errs);
}

/// Validates the immutable fields, which updates need not check again.
fn validate_immutable_fields(s: &StatefulSetSpec, errs: &mut ErrorList) {
    maybe_name(text(&s.service_name), names::dns_label, &spec().child("serviceName"), errs);
    for (path, claim) in items(&s.volume_claim_templates, &spec().child("volumeClaimTemplates")) {
        let claim = claim.spec.clone().unwrap_or_default();
        volume_claim::claim_spec(&claim, &path.child("spec"), errs);
    }
}

fn template_with_pvc_volumes(s: &StatefulSetSpec) -> PodTemplateSpec {
    let mut template = s.template.clone();
    let pod = template.spec.get_or_insert_default();
    // The StatefulSet controller overwrites the hostname and subdomain, so they are not validated.
    (pod.hostname, pod.subdomain) = (None, None);
    let volumes = pod.volumes.get_or_insert_default();
    let claimed: BTreeSet<&str> =
        s.volume_claim_templates.iter().flatten().map(|claim| text(&claim.metadata.name)).collect();
    volumes.retain(|v| !claimed.contains(v.name.as_str()));
    for name in claimed.into_iter().map(str::to_owned) {
        let source = PersistentVolumeClaimVolumeSource { claim_name: name.clone(), ..Default::default() };
        volumes.push(Volume { name, persistent_volume_claim: Some(source), ..Volume::default() });
    }
    template
}

fn validate_strategy(strategy: &StatefulSetUpdateStrategy, path: &Path, errs: &mut ErrorList) {
    let at = path.child("rollingUpdate");
    match (text(&strategy.type_), &strategy.rolling_update) {
        ("OnDelete", Some(update)) => {
            let detail = "only allowed for updateStrategy 'RollingUpdate'";
            errs.push(shown::invalid(&at, update, detail));
        }
        ("RollingUpdate", Some(update)) => {
            maybe_non_negative(update.partition, &at.child("partition"), errs);
            if let Some(unavailable) = &update.max_unavailable {
                let at = at.child("maxUnavailable");
                rolling::count_or_percent(unavailable, &at, errs);
                if rolling::is_zero(unavailable) {
                    errs.push(shown::invalid(&at, unavailable, "cannot be 0"));
                }
                rolling::at_most_100_percent(unavailable, &at, errs);
            }
        }
        ("OnDelete" | "RollingUpdate", None) => {}
        _ => errs.push(shown::invalid(path, strategy, "must be 'RollingUpdate' or 'OnDelete'")),
    }
}

fn retention(policy: &Option<StatefulSetPersistentVolumeClaimRetentionPolicy>, path: &Path, errs: &mut ErrorList) {
    let Some(policy) = policy else { return };
    for (value, name) in [(&policy.when_deleted, "whenDeleted"), (&policy.when_scaled, "whenScaled")] {
        one_of(text(value), &["Retain", "Delete"], &path.child(name), errs);
    }
}

fn validate_status(new: &StatefulSet, old: &StatefulSet, errs: &mut ErrorList) {
    let (s, was) = (new.status.clone().unwrap_or_default(), old.status.clone().unwrap_or_default());
    let parts = [
        (s.ready_replicas, "readyReplicas"),
        (s.current_replicas, "currentReplicas"),
        (s.updated_replicas, "updatedReplicas"),
        (s.available_replicas, "availableReplicas"),
    ];
    non_negative(s.replicas, &status().child("replicas"), errs);
    maybe_non_negative(s.observed_generation, &status().child("observedGeneration"), errs);
    maybe_non_negative(s.collision_count, &status().child("collisionCount"), errs);
    for (count, name) in parts {
        maybe_non_negative(count, &status().child(name), errs);
        if count.unwrap_or(0) > s.replicas {
            let detail = "cannot be greater than status.replicas";
            errs.push(Error::invalid(&status().child(name), count.unwrap_or(0), detail));
        }
    }
    let (available, ready) = (s.available_replicas.unwrap_or(0), s.ready_replicas.unwrap_or(0));
    if available > ready {
        let detail = "cannot be greater than status.readyReplicas";
        errs.push(Error::invalid(&status().child("availableReplicas"), available, detail));
    }
    if s.collision_count.unwrap_or(0) < was.collision_count.unwrap_or(0) {
        let now = s.collision_count.unwrap_or(0);
        errs.push(Error::invalid(&status().child("collisionCount"), now, "cannot be decremented"));
    }
}
