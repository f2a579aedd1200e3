//! Annotations of pods and templates that mean something to the system.

use k8s_openapi::api::core::v1::{AppArmorProfile, PodSpec};

use super::selector::Labels;
use super::{Error, ErrorList, Path};

pub(crate) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

pub fn annotations(all: &Option<Labels>, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    for (key, value) in all.iter().flatten() {
        let value = value.as_str();
        if let Some(name) = key.strip_prefix(APP_ARMOR).filter(|name| !has_container(spec, name)) {
            errs.push(Error::invalid(&path.key(key), name, "container not found"));
        }
        if key == TOLERATIONS
            && !value.is_empty()
            && let Some(why) = schema::syntax_error(value.as_bytes())
        {
            errs.push(Error::invalid(path, TOLERATIONS, &why));
        }
        if key == DELETION_COST && !is_cost(value) {
            errs.push(Error::invalid(&path.key(key), value, "must be a 32bit integer"));
        } else if key.starts_with(APP_ARMOR) && !is_profile(value) && !value.is_empty() {
            errs.push(Error::invalid(&path.key(key), value, &format!("invalid AppArmor profile name: {value:?}")));
        } else if is_seccomp(key) && !is_profile(value) && value != "docker/default" {
            errs.push(Error::invalid(&path.child(key), value, "must be a valid seccomp profile"));
        }
    }
}

/// A pod was admitted for what these said, so no write changes them, not one of its status either.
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

pub(crate) fn is_seccomp(key: &str) -> bool {
    key == "seccomp.security.alpha.kubernetes.io/pod"
        || key.starts_with("container.seccomp.security.alpha.kubernetes.io/")
}

fn is_profile(value: &str) -> bool {
    matches!(value, "runtime/default" | "unconfined") || value.starts_with("localhost/")
}

fn is_cost(value: &str) -> bool {
    value == "0" || (!value.starts_with(['+', '0']) && value.parse::<i32>().is_ok())
}

fn has_container(spec: &PodSpec, name: &str) -> bool {
    spec.init_containers.iter().flatten().chain(&spec.containers).any(|c| c.name == name)
        || spec.ephemeral_containers.iter().flatten().any(|c| c.name == name)
}

pub(crate) fn app_armor_profile(all: &Labels, container: &str) -> Option<AppArmorProfile> {
    let (kind, file) = match all.get(&[APP_ARMOR, container].concat())?.as_str() {
        "runtime/default" => ("RuntimeDefault", None),
        "unconfined" => ("Unconfined", None),
        other => ("Localhost", Some(other.strip_prefix("localhost/").filter(|file| !file.is_empty())?)),
    };
    Some(AppArmorProfile { type_: kind.to_owned(), localhost_profile: file.map(str::to_owned) })
}
