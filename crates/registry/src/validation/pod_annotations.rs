//! Annotations of pods and templates that mean something to the system.

use super::selector::Labels;
use super::{Error, ErrorList, Path};

pub(crate) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

pub fn annotations(all: &Option<Labels>, path: &Path, errs: &mut ErrorList) {
    for (key, value) in all.iter().flatten() {
        let value = value.as_str();
        if key == DELETION_COST && !is_cost(value) {
            errs.push(Error::invalid(&path.key(key), value, "must be a 32bit integer"));
        } else if key.starts_with(APP_ARMOR) && !is_profile(value) && !value.is_empty() {
            errs.push(Error::invalid(&path.key(key), value, &format!("invalid AppArmor profile name: {value:?}")));
        } else if is_seccomp(key) && !is_profile(value) && value != "docker/default" {
            errs.push(Error::invalid(&path.child(key), value, "must be a valid seccomp profile"));
        }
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
