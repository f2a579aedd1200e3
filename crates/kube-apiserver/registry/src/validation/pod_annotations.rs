//! Annotations of pods and templates that mean something to the system.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PodSpec, SeccompProfile};
use serde_json::{Map, Value};

use super::selector::Labels;
use super::{Error, ErrorList, Path, scheduling, security, text, volume_mount};
use crate::defaults::pod_spec::APP_ARMOR;

pub(crate) const POD_SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub(crate) const CONTAINER_SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

pub fn annotations(all: &Option<Labels>, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let containers = LazyCell::new(|| container_names(spec));
    for (key, value) in all.iter().flatten() {
        let value = value.as_str();
        if let Some(name) = key.strip_prefix(APP_ARMOR).filter(|name| !containers.contains(*name)) {
            errs.push(Error::invalid(&path.key(key), name, "container not found"));
        }
        if key == TOLERATIONS {
            scheduling::tolerations(&embedded(TOLERATIONS, value, path, errs), &path.child(TOLERATIONS), errs);
        }
        if key == DELETION_COST && !is_valid_deletion_cost(value) {
            errs.push(Error::invalid(&path.key(key), value, "must be a 32bit integer"));
        } else if key.starts_with(APP_ARMOR) && !is_valid_profile(value) && !value.is_empty() {
            errs.push(Error::invalid(&path.key(key), value, &format!("invalid AppArmor profile name: {value:?}")));
        } else if is_seccomp(key) && !is_valid_profile(value) && value != "docker/default" {
            errs.push(Error::invalid(&path.child(key), value, "must be a valid seccomp profile"));
        } else if let Some(file) = value.strip_prefix("localhost/").filter(|_| is_seccomp(key)) {
            volume_mount::relative_path(file, &path.child(key), errs);
        }
    }
}

/// Parses a list that an annotation holds as JSON, from before there was a field for it.
pub fn embedded<T: serde::de::DeserializeOwned>(key: &str, json: &str, path: &Path, errs: &mut ErrorList) -> Option<T> {
    // Go matches field names case-insensitively, and manifests have `Key` and `Effect`.
    let folded = |item: Map<String, Value>| -> Value {
        let fold = |name: &str| {
            name.char_indices().map(|(at, c)| if at == 0 { c.to_ascii_lowercase() } else { c }).collect::<String>()
        };
        item.into_iter().map(|(name, value)| (fold(&name), value)).collect()
    };
    let items = serde_json::from_str::<Option<Vec<_>>>(if json.is_empty() { "null" } else { json });
    let read = items.and_then(|items| serde_json::from_value(items.into_iter().flatten().map(folded).collect()));
    read.unwrap_or_else(|error| {
        errs.push(Error::invalid(
            path,
            key,
            &schema::syntax_error(json.as_bytes()).unwrap_or_else(|| error.to_string()),
        ));
        None
    })
}

/// A mirror pod must have a node name, like the static pod that it represents.
pub fn check_mirror_pod(all: &Option<Labels>, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    if let Some(value) = all.as_ref().and_then(|all| all.get(MIRROR)).filter(|_| text(&spec.node_name).is_empty()) {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errs.push(Error::invalid(&path.key(MIRROR), value.as_str(), detail));
    }
}

/// An annotation and the field that has replaced it must name the same profile. `path` is that of the spec.
pub fn check_profiles_match(all: &Option<Labels>, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let Some(all) = all else { return };
    let of_pod = spec.security_context.as_ref();
    if let Some((annotation, profile)) = all.get(POD_SECCOMP).zip(of_pod.and_then(|of| of.seccomp_profile.as_ref())) {
        check_seccomp_match(annotation, profile, &path.child("securityContext"), errs);
    }
    let pod_profile = of_pod.and_then(|of| of.app_armor_profile.as_ref());
    let on_windows = spec.os.as_ref().is_some_and(|os| os.name == "windows");
    // Check each container name once, or duplicate names would repeat the comparison of a long profile name.
    let mut seen = BTreeSet::new();
    for (name, context, path) in security::contexts(spec, path).into_iter().filter(|(name, ..)| seen.insert(*name)) {
        let annotation = |prefix: &str| all.get(&[prefix, name].concat());
        if let Some((annotation, profile)) =
            annotation(CONTAINER_SECCOMP).zip(context.and_then(|of| of.seccomp_profile.as_ref()))
        {
            check_seccomp_match(annotation, profile, &path, errs);
        }
        let profile = context.and_then(|of| of.app_armor_profile.as_ref()).or(pod_profile).filter(|_| !on_windows);
        if let Some((annotation, profile)) = annotation(APP_ARMOR).zip(profile) {
            let at = path.child("appArmorProfile");
            errs.extend(
                mismatch("apparmor", annotation, &profile.type_, &profile.localhost_profile, &at).into_iter().collect(),
            );
        }
    }
}

fn check_seccomp_match(annotation: &str, profile: &SeccompProfile, context: &Path, errs: &mut ErrorList) {
    let annotation = if annotation == "docker/default" { "runtime/default" } else { annotation };
    let at = context.child("seccompProfile");
    errs.extend(mismatch("seccomp", annotation, &profile.type_, &profile.localhost_profile, &at).into_iter().collect());
}

fn mismatch(module: &str, annotation: &str, kind: &str, file: &Option<String>, path: &Path) -> Option<Error> {
    let (field, what) = match (kind, annotation.strip_prefix("localhost/")) {
        ("Unconfined", _) if annotation != "unconfined" => ("type", "type"),
        ("RuntimeDefault", _) if annotation != "runtime/default" => ("type", "type"),
        ("Localhost", None) => ("type", "type"),
        ("Localhost", named) if named != file.as_deref() => ("localhostProfile", "profile"),
        _ => return None,
    };
    Some(Error::forbidden(&path.child(field), &format!("{module} {what} in annotation and field must match")))
}

/// These annotations are immutable, even in a status write, because the pod was admitted based on them.
pub fn update(new: &Option<Labels>, old: &Option<Labels>, errs: &mut ErrorList) {
    let changed = old.iter().flatten().filter(|(key, value)| new.as_ref().and_then(|new| new.get(*key)) != Some(value));
    let added = new.iter().flatten().filter(|(key, _)| old.as_ref().is_none_or(|old| !old.contains_key(*key)));
    for (key, verb) in changed.map(|(key, _)| (key, "remove or update")).chain(added.map(|(key, _)| (key, "add"))) {
        let what = match key.as_str() {
            MIRROR => "mirror pod annotation",
            key if key.starts_with(APP_ARMOR) => "AppArmor annotations",
            _ => continue,
        };
        errs.push(Error::forbidden(&Path::new("metadata.annotations").key(key), &format!("may not {verb} {what}")));
    }
}

fn is_seccomp(key: &str) -> bool {
    key == POD_SECCOMP || key.starts_with(CONTAINER_SECCOMP)
}

fn is_valid_profile(value: &str) -> bool {
    matches!(value, "runtime/default" | "unconfined") || value.starts_with("localhost/")
}

fn is_valid_deletion_cost(value: &str) -> bool {
    value == "0" || (!value.starts_with(['+', '0']) && value.parse::<i32>().is_ok())
}

fn container_names(spec: &PodSpec) -> BTreeSet<&str> {
    let regular = spec.init_containers.iter().flatten().chain(&spec.containers).map(|c| c.name.as_str());
    regular.chain(spec.ephemeral_containers.iter().flatten().map(|c| c.name.as_str())).collect()
}
