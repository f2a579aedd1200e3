//! ServiceCIDR: the ranges from which ClusterIPs are allocated, at most one per IP family.

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRStatus};

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, IMMUTABLE, Path, check_name, names, shown, spec};

const FAMILIES: &str = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";

pub struct Rules;

impl Strategy for Rules {
    type Object = ServiceCIDR;

    const PREPARE_KEEPS_SPEC: bool = true;

    /// Upstream always serializes the status.
    fn default(&self, object: &mut ServiceCIDR) {
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut ServiceCIDR, _ctx: &Context) {
        object.status = Some(ServiceCIDRStatus::default());
    }

    fn prepare_update(&self, new: &mut ServiceCIDR, old: &ServiceCIDR, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
    }

    fn validate_create(&self, object: &ServiceCIDR, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate_ranges(cidrs(object), &spec().child("cidrs"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &ServiceCIDR, old: &ServiceCIDR, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            return errs;
        }
        let (now, before) = (cidrs(new), cidrs(old));
        let path = spec().child("cidrs");
        // A range of the other family may be added later.
        let grows = before.len() == 1 && now.len() == 2;
        if now.len() != before.len() && !grows {
            errs.push(shown::invalid(&path, &now, IMMUTABLE));
            return errs;
        }
        for (n, (now, _)) in now.iter().zip(before).enumerate().filter(|(_, (now, before))| now != before) {
            errs.push(Error::invalid(&path.index(n), now.as_str(), IMMUTABLE));
        }
        if grows {
            validate_ranges(now, &path, &mut errs);
        }
        errs
    }
}

fn cidrs(object: &ServiceCIDR) -> &[String] {
    object.spec.as_ref().and_then(|of| of.cidrs.as_deref()).unwrap_or_default()
}

fn validate_ranges(given: &[String], path: &Path, errs: &mut ErrorList) {
    if given.is_empty() {
        errs.push(Error::required(path, "at least one CIDR required"));
    }
    if given.len() > 2 {
        errs.push(Error::invalid(path, given.to_vec(), "may only hold up to 2 values"));
        return;
    }
    for (n, range) in given.iter().enumerate() {
        check_name(range, canonical_cidr_errors, &path.index(n), errs);
    }
    if let [Ok(first), Ok(second)] = given.iter().map(|range| range.parse::<IpNet>()).collect::<Vec<_>>()[..]
        && first.addr().is_ipv4() == second.addr().is_ipv4()
    {
        errs.push(Error::invalid(path, given.to_vec(), FAMILIES));
    }
}

fn canonical_cidr_errors(range: &str) -> Vec<String> {
    match range.parse::<IpNet>() {
        Ok(net) if net.to_string() != range && names::cidr(range).is_empty() => {
            vec![format!("must be in canonical form ({:?})", net.to_string())]
        }
        _ => names::cidr(range),
    }
}
