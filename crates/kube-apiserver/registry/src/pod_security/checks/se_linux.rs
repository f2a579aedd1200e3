//! Allows only the container SELinux types, and no custom user or role.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::SELinuxOptions;

use super::Violation;
use crate::pod_security::subject::{PodUnderCheck, describe_where_set, plural, quoted};
use crate::validation::text;

const TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

pub fn check_since_v1_0(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &TYPES[..4])
}

pub fn check_since_v1_31(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    check(pod, &TYPES)
}

fn check(pod: &PodUnderCheck<'_>, types: &[&str]) -> Option<Violation> {
    let is_bad =
        |o: &SELinuxOptions| !types.contains(&text(&o.type_)) || !text(&o.user).is_empty() || !text(&o.role).is_empty();
    let own = pod.security().and_then(|s| s.se_linux_options.as_ref());
    let names = pod.container_names_where(|c| c.security.and_then(|s| s.se_linux_options.as_ref()).is_some_and(is_bad));
    let setters = describe_where_set(own.is_some_and(is_bad), &names)?;
    let all: Vec<&SELinuxOptions> =
        own.into_iter().chain(pod.containers.iter().filter_map(|c| c.security?.se_linux_options.as_ref())).collect();
    let bad: BTreeSet<&str> = all.iter().map(|o| text(&o.type_)).filter(|t| !types.contains(t)).collect();
    let mut what = Vec::new();
    if !bad.is_empty() {
        what.push(format!("{} {}", plural("type", "types", bad.len()), quoted(&bad)));
    }
    if all.iter().any(|o| !text(&o.user).is_empty()) {
        what.push("user may not be set".to_owned());
    }
    if all.iter().any(|o| !text(&o.role).is_empty()) {
        what.push("role may not be set".to_owned());
    }
    let detail = format!("{setters} set forbidden securityContext.seLinuxOptions: {}", what.join("; "));
    Some(Violation { reason: "seLinuxOptions", detail })
}
