//! Validates the rules, subjects and role references of the RBAC kinds.

use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef, Subject};

use super::{Error, ErrorList, Path, items, json, maybe_name, names, required, required_name, shown, supported, text};

const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn default_ref(role: &mut RoleRef) {
    crate::defaults::fill_text(&mut role.api_group, GROUP);
}

/// Defaults the API group of subjects: RBAC's for users and groups, and the core group for ServiceAccounts.
pub(crate) fn default_subjects(subjects: &mut Option<Vec<Subject>>) {
    for subject in subjects.iter_mut().flatten() {
        if matches!(subject.kind.as_str(), "User" | "Group") {
            crate::defaults::fill_text(&mut subject.api_group, GROUP);
        }
    }
}

pub fn rules(list: &Option<Vec<PolicyRule>>, namespaced: bool, errs: &mut ErrorList) {
    for (path, r) in items(list, &Path::new("rules")) {
        rule(r, namespaced, &path, errs);
    }
}

fn rule(r: &PolicyRule, namespaced: bool, path: &Path, errs: &mut ErrorList) {
    let any = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|l| !l.is_empty());
    if r.verbs.is_empty() {
        errs.push(Error::required(&path.child("verbs"), "verbs must contain at least one value"));
    }
    if any(&r.non_resource_urls) {
        let at = path.child("nonResourceURLs");
        if namespaced {
            let detail = "namespaced rules cannot apply to non-resource URLs";
            errs.push(Error::invalid(&at, json(&r.non_resource_urls), detail));
        }
        if any(&r.api_groups) || any(&r.resources) || any(&r.resource_names) {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errs.push(Error::invalid(&at, json(&r.non_resource_urls), detail));
        }
        return;
    }
    if !any(&r.api_groups) {
        errs.push(Error::required(&path.child("apiGroups"), "resource rules must supply at least one api group"));
    }
    if !any(&r.resources) {
        errs.push(Error::required(&path.child("resources"), "resource rules must supply at least one resource"));
    }
}

pub fn role_ref(role: &RoleRef, kinds: &[&str], errs: &mut ErrorList) {
    let path = Path::new("roleRef");
    supported(text(&role.api_group), &[GROUP], &path.child("apiGroup"), errs);
    supported(&role.kind, kinds, &path.child("kind"), errs);
    required_name(&role.name, names::path_segment, &path.child("name"), errs);
}

pub fn subjects(list: &Option<Vec<Subject>>, namespaced: bool, errs: &mut ErrorList) {
    for (path, s) in items(list, &Path::new("subjects")) {
        subject(s, namespaced, &path, errs);
    }
}

fn subject(s: &Subject, namespaced: bool, path: &Path, errs: &mut ErrorList) {
    required(&s.name, &path.child("name"), errs);
    let group = text(&s.api_group);
    match s.kind.as_str() {
        "ServiceAccount" => {
            maybe_name(&s.name, names::dns_subdomain, &path.child("name"), errs);
            supported(group, &[""], &path.child("apiGroup"), errs);
            if !namespaced && text(&s.namespace).is_empty() {
                errs.push(Error::required(&path.child("namespace"), ""));
            }
        }
        "User" | "Group" => supported(group, &[GROUP], &path.child("apiGroup"), errs),
        other => {
            errs.push(Error::not_supported(&path.child("kind"), other, &["ServiceAccount", "User", "Group"]));
        }
    }
}

pub(crate) fn immutable_role_ref(new: &RoleRef, old: &RoleRef, errs: &mut ErrorList) {
    if new != old {
        errs.push(shown::invalid(&Path::new("roleRef"), new, "cannot change roleRef"));
    }
}
