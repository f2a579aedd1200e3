//! IPAddress: an address that is allocated to the object it refers to. Its name is the address.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::{IPAddress, ParentReference};

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, immutable, maybe_name, metadata, names, required_name, spec, text};

pub struct Rules;

impl Strategy for Rules {
    type Object = IPAddress;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn validate_create(&self, object: &IPAddress, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let name = text(&object.metadata.name);
        maybe_name(name, address_name_errors, &metadata().child("name"), &mut errs);
        validate_parent(&object.spec.parent_ref, &spec().child("parentRef"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &IPAddress, old: &IPAddress, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate_parent(&new.spec.parent_ref, &spec().child("parentRef"), &mut errs);
        immutable(&new.spec.parent_ref, &old.spec.parent_ref, &spec().child("parentRef"), &mut errs);
        errs
    }
}

/// The name must be an IP address in canonical form.
fn address_name_errors(name: &str) -> Vec<String> {
    match name.parse::<IpAddr>() {
        Ok(address) if address.to_string() != name => vec![format!("must be in canonical form (\"{address}\")")],
        _ => names::ip(name),
    }
}

fn validate_parent(of: &ParentReference, path: &Path, errs: &mut ErrorList) {
    if *of == ParentReference::default() {
        return errs.push(Error::required(path, ""));
    }
    let group = text(&of.group);
    maybe_name(group, names::dns_subdomain, &path.child("group"), errs);
    for (value, field) in [(of.resource.as_str(), "resource"), (of.name.as_str(), "name")] {
        required_name(value, names::path_segment, &path.child(field), errs);
    }
    let namespace = text(&of.namespace);
    maybe_name(namespace, names::path_segment, &path.child("namespace"), errs);
}
