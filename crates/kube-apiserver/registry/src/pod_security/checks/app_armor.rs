//! Allows only the default AppArmor profile, or one installed on the node.

use std::collections::BTreeSet;

use super::Violation;
use crate::defaults::pod_spec::APP_ARMOR;
use crate::pod_security::subject::{PodUnderCheck, containers, plural, quoted};

fn is_forbidden(profile: &str) -> bool {
    !matches!(profile, "RuntimeDefault" | "Localhost")
}

pub fn check(pod: &PodUnderCheck<'_>) -> Option<Violation> {
    let own = pod.security().and_then(|s| s.app_armor_profile.as_ref()).map(|p| p.type_.as_str());
    let own = own.filter(|profile| is_forbidden(profile));
    let profiles =
        pod.containers.iter().filter_map(|c| Some((c.name, &*c.security?.app_armor_profile.as_ref()?.type_)));
    let (names, profiles): (Vec<&str>, Vec<&str>) = profiles.filter(|(_, profile)| is_forbidden(profile)).unzip();
    let annotations = pod.metadata.annotations.iter().flatten().filter(|(key, value)| {
        let allowed = value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/");
        key.starts_with(APP_ARMOR) && !allowed
    });
    let annotations: Vec<String> = annotations.map(|(key, value)| format!("{key}={value:?}")).collect();

    let mut setters: Vec<String> = own.map(|_| "pod".to_owned()).into_iter().collect();
    setters.extend((!names.is_empty()).then(|| containers(&names)));
    setters
        .extend((!annotations.is_empty()).then(|| plural("annotation", "annotations", annotations.len()).to_owned()));
    let values: BTreeSet<&str> = own.into_iter().chain(profiles).collect();
    let values: Vec<&str> = values.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", values.len());
    let detail = || format!("{} must not set AppArmor profile type to {}", setters.join(" and "), quoted(&values));
    (!setters.is_empty()).then(|| Violation { reason, detail: detail() })
}
