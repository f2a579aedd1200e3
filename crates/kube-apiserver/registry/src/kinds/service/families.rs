//! Chooses the IP families of a Service, from its spec and the cluster's ranges (KEP-563). ClusterIPs are allocated
//! afterwards, one per family.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServiceSpec;

use super::{check, ips, is_headless, needs_cluster_ip};
use crate::validation::{Error, ErrorList, Path, json as to_json, spec, text};

const IPV4: &str = "IPv4";
const IPV6: &str = "IPv6";
const SINGLE: &str = "SingleStack";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";

/// Returns the family of an address, as `ipFamilies` names it.
pub fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { IPV4 } else { IPV6 }
}

/// Fills in `ipFamilyPolicy` and `ipFamilies`, and removes the secondary ClusterIP from a Service that drops that
/// family. `served` are the cluster's families, the primary one first.
pub fn assign_ip_families(new: &mut ServiceSpec, old: Option<&ServiceSpec>, served: &[&str]) -> Result<(), ErrorList> {
    // Adding or removing a family in the cluster does not change existing Services.
    if !needs_cluster_ip(new) || old.is_some_and(|old| is_unchanged(new, old)) {
        return Ok(());
    }
    let default = if is_headless_without_selector(new) { REQUIRE } else { SINGLE };
    new.ip_family_policy.get_or_insert_with(|| default.to_owned());
    collect_errors(|errs| check::validate_cluster_ips(new, &spec(), errs))?;
    collect_errors(|errs| {
        old.iter().for_each(|old| drop_secondary_family(new, old, errs));
        check_policy(new, errs);
        derive_from_cluster_ips(new, served, errs);
    })?;
    if !is_headless_without_selector(new) {
        collect_errors(|errs| check_families_supported(new, served, errs))?;
    }
    let wants_both = !is_single_stack(new) && (served.len() > 1 || is_headless_without_selector(new));
    let families = new.ip_families.get_or_insert_default();
    if families.is_empty() {
        families.extend(served.first().map(|first| (*first).to_owned()));
    }
    if wants_both && let [only] = &families[..] {
        families.push(if only == IPV4 { IPV6 } else { IPV4 }.to_owned());
    }
    Ok(())
}

fn collect_errors(check: impl FnOnce(&mut ErrorList)) -> Result<(), ErrorList> {
    let mut errs = ErrorList::new();
    check(&mut errs);
    if errs.is_empty() { Ok(()) } else { Err(errs) }
}

pub(super) fn ip_families(s: &ServiceSpec) -> &[String] {
    s.ip_families.as_deref().unwrap_or_default()
}

fn is_single_stack(s: &ServiceSpec) -> bool {
    text(&s.ip_family_policy) == SINGLE
}

/// Returns whether the Service is headless and has no selector. Its endpoints are then managed manually, and may be of
/// any family.
fn is_headless_without_selector(s: &ServiceSpec) -> bool {
    is_headless(s) && s.selector.as_ref().is_none_or(|selector| selector.is_empty())
}

fn is_unchanged(new: &ServiceSpec, old: &ServiceSpec) -> bool {
    !ip_families(old).is_empty()
        && (&new.cluster_ip, ips(new), ip_families(new)) == (&old.cluster_ip, ips(old), ip_families(old))
        && new.ip_family_policy == old.ip_family_policy
        && (is_headless_without_selector(new) == is_headless_without_selector(old)
            || text(&new.ip_family_policy) == PREFER)
}

fn reject_policy(s: &ServiceSpec, why: &str, errs: &mut ErrorList) {
    errs.push(Error::invalid(&Path::new("spec.ipFamilyPolicy"), text(&s.ip_family_policy), why));
}

/// The secondary family is removed when the policy changes to SingleStack, and cannot be removed otherwise.
fn drop_secondary_family(new: &mut ServiceSpec, old: &ServiceSpec, errs: &mut ErrorList) {
    if is_single_stack(new) {
        for (now, was) in [(&mut new.cluster_ips, ips(old)), (&mut new.ip_families, ip_families(old))] {
            now.iter_mut().filter(|now| **now == was).for_each(|now| now.truncate(1));
        }
        return;
    }
    for (now, was, what) in [(ips(new), ips(old), "cluster IP"), (ip_families(new), ip_families(old), "IP family")] {
        if (1..was.len()).contains(&now.len()) {
            reject_policy(new, &format!("must be '{SINGLE}' to release the secondary {what}"), errs);
        }
    }
}

fn check_policy(s: &ServiceSpec, errs: &mut ErrorList) {
    for (list, what) in [(ips(s), "cluster IPs"), (ip_families(s), "IP families")] {
        if is_single_stack(s) && list.len() > 1 {
            reject_policy(s, &format!("must be '{REQUIRE}' or '{PREFER}' when multiple {what} are specified"), errs);
        }
    }
}

fn derive_from_cluster_ips(s: &mut ServiceSpec, served: &[&str], errs: &mut ErrorList) {
    let families: Vec<&str> = ips(s).iter().map_while(|ip| ip.parse().ok()).map(family_of).collect();
    for (at, family) in families.into_iter().enumerate().skip(ip_families(s).len()) {
        if served.contains(&family) {
            s.ip_families.get_or_insert_default().push(family.to_owned());
        } else {
            let why = format!("{family} is not configured on this cluster");
            errs.push(Error::invalid(&Path::new("spec.clusterIPs").index(at), to_json(&s.cluster_ips), &why));
        }
    }
}

fn check_families_supported(s: &ServiceSpec, served: &[&str], errs: &mut ErrorList) {
    if text(&s.ip_family_policy) == REQUIRE && served.len() < 2 {
        reject_policy(s, "this cluster is not configured for dual-stack services", errs);
    }
    for (at, family) in ip_families(s).iter().enumerate().filter(|(_, family)| !served.contains(&family.as_str())) {
        let path = Path::new("spec.ipFamilies").index(at);
        errs.push(Error::invalid(&path, family.as_str(), "not configured on this cluster"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From `policy families addresses`, with `-` for what is left out: `Prefer 6,4 fd00::1`.
    fn spec(short: &str) -> ServiceSpec {
        let words: Vec<Option<&str>> = short.split(' ').map(|word| (word != "-").then_some(word)).collect();
        let policy = |word| [SINGLE, PREFER, REQUIRE].into_iter().find(|policy| policy.starts_with(word));
        let cluster_ips: Option<Vec<String>> = words[2].map(|list| list.split(',').map(str::to_owned).collect());
        ServiceSpec {
            ip_family_policy: words[0].and_then(policy).map(str::to_owned),
            ip_families: words[1].map(|list| list.split(',').map(|digit| format!("IPv{digit}")).collect()),
            cluster_ip: cluster_ips.as_ref().map(|list| list[0].clone()),
            cluster_ips,
            ..ServiceSpec::default()
        }
    }

    #[track_caller]
    fn check(served: &[&str], old: Option<&str>, new: &str, expected: Result<&str, &str>) {
        let mut new = spec(new);
        match (assign_ip_families(&mut new, old.map(spec).as_ref(), served), expected) {
            (Ok(()), Ok(expected)) => assert_eq!(new, spec(expected)),
            (Err(errs), Err(words)) => assert!(errs.to_string().contains(words), "{errs}"),
            (found, _) => panic!("{found:?}"),
        }
    }

    #[test]
    fn a_new_service_has_what_it_asks_for_and_the_cluster_has() {
        let (four, both) = (&[IPV4][..], &[IPV6, IPV4][..]);
        check(four, None, "- - -", Ok("Single 4 -"));
        check(both, None, "- - -", Ok("Single 6 -"));
        check(four, None, "Prefer - -", Ok("Prefer 4 -"));
        check(both, None, "Prefer - 10.0.0.1", Ok("Prefer 4,6 10.0.0.1"));
        check(four, None, "- - None", Ok("Require 4,6 None"));
        check(four, None, "Require - -", Err("not configured for dual-stack"));
        check(four, None, "- 6 -", Err("spec.ipFamilies[0]"));
        check(four, None, "- - fd00::1", Err("IPv6 is not configured"));
        check(both, None, "- 4,6 -", Err("when multiple IP families"));
        check(both, None, "- 4 fd00::1", Err("expected an IPv4 value"));
    }

    #[test]
    fn the_second_family_comes_and_goes_with_the_policy() {
        let (both, dual) = (&[IPV4, IPV6][..], Some("Require 4,6 10.0.0.1,fd00::1"));
        check(both, Some("Single 4 10.0.0.1"), "Require 4 10.0.0.1", Ok("Require 4,6 10.0.0.1"));
        check(both, dual, "Single 4,6 10.0.0.1,fd00::1", Ok("Single 4 10.0.0.1"));
        check(both, dual, "Require 4,6 10.0.0.1", Err("to release the secondary cluster IP"));
        check(both, dual, "Require - 10.0.0.1,fd00::1", Ok("Require 4,6 10.0.0.1,fd00::1"));
    }

    #[test]
    fn a_changed_cluster_leaves_its_services_alone() {
        for (served, same) in [(&[IPV4, IPV6][..], "Prefer 4 10.0.0.1"), (&[IPV4], "Require 4,6 10.0.0.1,fd00::1")] {
            check(served, Some(same), same, Ok(same));
        }
    }
}
