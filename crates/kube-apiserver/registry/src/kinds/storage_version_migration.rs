//! StorageVersionMigration: a request to rewrite all stored objects of one resource.

use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, IMMUTABLE, Path, condition, json, push_joined, spec, status};

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = StorageVersionMigration;

    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    /// Upstream always writes the spec and the status out.
    fn default(&self, object: &mut StorageVersionMigration) {
        object.spec.get_or_insert_default();
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut StorageVersionMigration, _ctx: &Context) {
        object.status = Some(Default::default());
    }

    fn prepare_update(&self, new: &mut StorageVersionMigration, old: &StorageVersionMigration, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &StorageVersionMigration, _ctx: &Context) -> ErrorList {
        let target = object.spec.clone().unwrap_or_default().resource;
        let (path, mut errs) = (spec().child("resource"), ErrorList::new());
        if target.resource.is_empty() {
            errs.push(Error::required(&path.child("resource"), "resource is required to be set"));
        }
        validate_name(&target.resource, api::names::dns_1035_label, &path.child("resource"), &mut errs);
        validate_name(&target.group, api::names::dns_1123_subdomain, &path.child("group"), &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &StorageVersionMigration,
        old: &StorageVersionMigration,
        ctx: &Context,
    ) -> ErrorList {
        if ctx.status {
            return validate_status(new, old);
        }
        let mut errs = self.validate_create(new, ctx);
        if new.spec != old.spec {
            errs.push(Error::invalid(&spec(), json(&new.spec), IMMUTABLE));
        }
        errs
    }
}

fn validate_name(value: &str, rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    if !value.is_empty() {
        push_joined(&rule(value), value, path, errs);
    }
}

fn validate_status(new: &StorageVersionMigration, old: &StorageVersionMigration) -> ErrorList {
    let [now, before] = [new, old].map(|object| object.status.clone().unwrap_or_default());
    let [version, old_version] = [&now, &before].map(|of| of.resource_version.as_deref().unwrap_or_default());
    let (path, mut errs) = (status().child("resourceVersion"), ErrorList::new());
    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        errs.push(Error::invalid(&path, version, &format!("resource version is not well formed: {version}")));
    }
    if !old_version.is_empty() && version != old_version {
        errs.push(Error::invalid(&path, version, IMMUTABLE));
    }
    let path = status().child("conditions");
    condition::validate_conditions(&now.conditions, &path, &mut errs);
    let outcome = |type_: &str| {
        [&now, &before].map(|of| of.conditions.iter().flatten().any(|it| it.type_ == type_ && it.status == "True"))
    };
    let ([succeeded, had_succeeded], [failed, had_failed]) = (outcome("Succeeded"), outcome("Failed"));
    let rules = [
        (succeeded && failed, "Both success and failed conditions cannot be true at the same time"),
        (had_succeeded && !succeeded, "Success condition cannot be set to false once it is true"),
        (had_failed && !failed, "Failed condition cannot be set to false once it is true"),
    ];
    for (_, detail) in rules.into_iter().filter(|(is_broken, _)| *is_broken) {
        errs.push(Error::invalid(&path, json(&now.conditions), detail));
    }
    errs
}
