//! `--runtime-config`, which enables optional API versions and disables workload APIs. Others may only be set to
//! their defaults.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use api::table::Resource;
use apiserver_storage::listers::Listers;
use features::{Features, Gate, Version};

pub const GENERIC_WORKLOAD: &str = "GenericWorkload";
const WORKLOADS: &str = "scheduling.k8s.io/v1alpha2";
/// The default groups that can be disabled. The API server, kubelets or network daemons depend on the others.
const OPTIONAL_GROUPS: [&str; 3] = ["apps", "autoscaling", "batch"];

fn optional_resources() -> impl Iterator<Item = Resource> {
    api::resources::all().into_iter().filter(|row| OPTIONAL_GROUPS.contains(&&*row.group))
}

/// Returns the optional beta resources whose gates are on.
fn gated_beta_resources(features: Features) -> Vec<Resource> {
    [api::resources::dra_beta_kinds(), api::resources::feature_gated_betas(features)].concat()
}

fn parse(entry: &str) -> anyhow::Result<(&str, bool)> {
    let (name, value) = entry.split_once('=').unwrap_or((entry, "true"));
    Ok((name, value.parse().with_context(|| format!("invalid --runtime-config={entry}"))?))
}

/// Returns the last value given for the first of `names` that is set. They go from specific to general.
fn setting(entries: &[(&str, bool)], names: &[&str]) -> bool {
    names.iter().find_map(|name| entries.iter().rfind(|(given, _)| given == name)).is_some_and(|(_, is_on)| *is_on)
}

fn resource_name(row: &Resource) -> String {
    format!("{}/{}", row.api_version(), row.plural)
}

/// Validates the flag, and returns whether it enables Workloads and PodGroups.
pub fn serves_workloads(runtime_config: &[String], gate: bool) -> anyhow::Result<bool> {
    let all_gates = Gate::all().fold(Features::of(Version::LATEST), |features, gate| features.with(gate, true));
    let stable = [api::resources::all(), api::resources::gated(all_gates)].concat();
    let (always, betas) = (Vec::from_iter(stable.iter().map(Resource::api_version)), gated_beta_resources(all_gates));
    let versions = BTreeSet::from_iter(betas.iter().map(Resource::api_version));
    let optional = format!("{} and {WORKLOADS}", Vec::from_iter(versions).join(", "));
    let mut entries = Vec::new();
    for entry in runtime_config.iter().filter(|entry| !entry.is_empty()) {
        let (name, is_on) = parse(entry)?;
        let is_served = always.iter().any(|version| name == version || name.starts_with(&format!("{version}/")));
        match (name, is_on) {
            ("api/all" | "api/alpha" | "api/beta", true) => {
                daemon::telemetry::warn_once(format!("--runtime-config={entry}: the only optional APIs are {optional}"))
            }
            (WORKLOADS | "api/alpha" | "api/beta", _) | ("api/ga" | "api/v1", true) => {}
            _ if is_on == is_served && !name.starts_with("api/") => {}
            _ if betas.iter().any(|row| row.api_version() == name || resource_name(row) == name) => {}
            _ if optional_resources().any(|row| row.api_version() == name || resource_name(&row) == name) => {}
            // Only the gate and the version decide whether this group is served.
            ("storagemigration.k8s.io/v1", false) => {}
            _ => bail!(
                "--runtime-config={entry}: only {optional} can be enabled, and only they and the groups {} disabled",
                OPTIONAL_GROUPS.join(", ")
            ),
        }
        entries.push((name, is_on));
    }
    ensure!(gate || !setting(&entries, &[WORKLOADS]), "{WORKLOADS} requires --feature-gates={GENERIC_WORKLOAD}=true");
    Ok(gate && setting(&entries, &[WORKLOADS, "api/alpha", "api/all"]))
}

/// Returns the beta resources that the flag enables.
pub fn beta_resources<'a>(runtime_config: impl IntoIterator<Item = &'a str>, features: Features) -> Vec<Resource> {
    let entries = Vec::from_iter(runtime_config.into_iter().filter_map(|entry| parse(entry).ok()));
    let mut rows = gated_beta_resources(features);
    rows.retain(|row| setting(&entries, &[&resource_name(row), &row.api_version(), "api/beta", "api/all"]));
    rows
}

/// Returns the default resources that the flag disables.
pub fn disabled_resources<'a>(runtime_config: impl IntoIterator<Item = &'a str>) -> Vec<Resource> {
    let entries = runtime_config.into_iter().filter_map(|entry| parse(entry).ok());
    let negated = Vec::from_iter(entries.map(|(name, is_on)| (name, !is_on)));
    optional_resources().filter(|row| setting(&negated, &[&resource_name(row), &row.api_version()])).collect()
}

/// Waits for the caches, and fails if a disabled resource has objects.
///
/// Controllers would take those for deleted: they would outlive their namespace, and the garbage collector could not
/// orphan them.
pub async fn check_disabled_are_empty(api: &dyn Listers) -> anyhow::Result<()> {
    api.caches().wait_loaded().await;
    for kind in api.builtin().unserved_kinds() {
        let (count, resource) = (api.cached(&kind.storage_path).len(), kind.row.group_resource());
        ensure!(count == 0, "--runtime-config disables {resource}, but {count} still exist; delete them first");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_may_be_set_to_their_defaults() {
        let check = |given: &str, expected: Option<bool>| {
            let entries: Vec<String> = given.split(',').map(str::to_owned).collect();
            assert_eq!(serves_workloads(&entries, true).ok(), expected, "{given}");
        };
        check("", Some(false));
        check("apps/v1=true,batch/v1beta1=false", Some(false));
        check("api/all=true", Some(true));
        check("api/alpha=false,api/all=true", Some(false));
        for refused in ["policy/v1=false", "v1/pods=false", "api/all=false", "batch/v1beta1", "v1=perhaps"] {
            check(refused, None);
        }
    }

    #[test]
    fn the_most_specific_entry_enables_a_beta_resource() {
        for (given, expected) in [
            ("", 0),
            ("resource.k8s.io/v1beta2=true,api/beta=false", 4),
            ("api/beta=false,api/all=true", 0),
            ("resource.k8s.io/v1beta2/resourceslices=false,api/all", 3),
            ("resource.k8s.io/v1beta2/resourceclaims=true", 1),
        ] {
            let entries = Vec::from_iter(given.split(',').map(str::to_owned));
            serves_workloads(&entries, false).expect("valid");
            assert_eq!(beta_resources(given.split(','), Features::DEFAULT).len(), expected, "{given}");
        }
    }

    #[test]
    fn the_most_specific_entry_disables_a_workload_resource() {
        for (given, expected) in [
            ("apps/v1=true,api/beta=false", &[][..]),
            ("batch/v1/cronjobs=false", &["cronjobs"]),
            ("batch/v1/cronjobs=true,batch/v1=false", &["jobs"]),
        ] {
            serves_workloads(&Vec::from_iter(given.split(',').map(str::to_owned)), false).expect("valid");
            let disabled = disabled_resources(given.split(','));
            assert_eq!(Vec::from_iter(disabled.iter().map(|row| &*row.plural)), expected, "{given}");
        }
    }
}
