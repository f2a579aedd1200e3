//! The real API server's bootstrap roles. A controller must recover from faults with only the permissions that it has.

use std::collections::BTreeMap;
use std::sync::LazyLock;

const POLICY: &str = include_str!("../../../../kube-apiserver/apiserver-auth/data/bootstrap-policy.txt");

/// Verbs and resources, without groups and names, by the last part of a role's name.
pub static ROLES: LazyLock<BTreeMap<&str, Vec<[Vec<&str>; 2]>>> = LazyLock::new(|| {
    let (mut roles, mut role) = (BTreeMap::<_, Vec<_>>::new(), "");
    for line in POLICY.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["role" | "controller", name, ..] | ["nsrole", _, name] => role = name.rsplit(':').next().unwrap_or(name),
            [verbs, groups, resources, ..] if line.starts_with(' ') && !groups.ends_with("metrics.k8s.io") => {
                let verbs = match verbs {
                    "R" => "get,list,watch",
                    "RU" => "get,list,watch,patch,update",
                    other => other,
                };
                let holder = if role == "volume-scheduler" { "kube-scheduler" } else { role };
                roles.entry(holder).or_default().push([verbs, resources].map(|list| list.split(',').collect()));
            }
            _ => {}
        }
    }
    roles
});

pub fn allows(role: &str, verb: &str, resource: &str) -> bool {
    let has = |list: &[&str], one| list.contains(&one) || list.contains(&"*");
    ROLES[role].iter().any(|[verbs, resources]| has(verbs, verb) && has(resources, resource))
}
