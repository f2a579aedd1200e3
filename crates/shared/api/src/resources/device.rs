//! `resource.k8s.io/v1`: devices that are allocated dynamically.

use super::{cluster, namespaced, text};
use crate::printers::device;
use crate::table::{Resource, Sub};

const RESOURCE: (&str, &str) = ("resource.k8s.io", "v1");

pub(super) fn rows() -> Vec<Resource> {
    vec![
        cluster(RESOURCE, "DeviceClass", "deviceclasses").printed(crate::printers::name_and_age()),
        namespaced(RESOURCE, "ResourceClaim", "resourceclaims").subs(&[Sub::Status]).printed(device::resource_claim()),
        namespaced(RESOURCE, "ResourceClaimTemplate", "resourceclaimtemplates")
            .printed(crate::printers::name_and_age()),
        cluster(RESOURCE, "ResourceSlice", "resourceslices")
            .fields(&[
                ("spec.nodeName", |slice| text(slice, "/spec/nodeName")),
                ("spec.driver", |slice| text(slice, "/spec/driver")),
                ("spec.pool.name", |slice| text(slice, "/spec/pool/name")),
            ])
            .printed(device::resource_slice()),
    ]
}

/// v1beta2 has the same fields as v1, in which its objects are stored.
pub(super) fn beta_rows() -> Vec<Resource> {
    let stable = rows();
    let beta = |plural: &'static str| {
        let mut row = stable.iter().find(|row| row.plural == plural)?.clone();
        row.version = "v1beta2".into();
        let warning = format!("{} {} is deprecated in v1.36+, unavailable in v1.39+", row.api_version(), row.kind);
        row.deprecated = Some(warning.into());
        Some(row.stored_as(crate::conversion::dra_beta_conversion(plural)))
    };
    ["deviceclasses", "resourceclaims", "resourceclaimtemplates", "resourceslices"]
        .into_iter()
        .filter_map(beta)
        .collect()
}
