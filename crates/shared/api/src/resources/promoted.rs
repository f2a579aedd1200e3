//! The kinds that became stable in 1.37, each behind its feature gate.

use features::{Features, Gate, Version};

use super::{cluster, namespaced, text};
use crate::names::NameRule;
use crate::printers::promoted as printers;
use crate::table::{Resource, Sub};

const CERTIFICATES: &str = "certificates.k8s.io";
const MIGRATION: &str = "storagemigration.k8s.io";
const RESOURCE: &str = "resource.k8s.io";

/// Each stable row with its gate, and the group, beta version and plural of its beta row.
fn gated_resources() -> [(Gate, Resource, [&'static str; 3]); 4] {
    let (bundles, requests) = ("clustertrustbundles", "podcertificaterequests");
    let (rules, migrations) = ("devicetaintrules", "storageversionmigrations");
    // The strategy checks a bundle's name, whose prefix is the signer name with colons.
    let bundle = cluster((CERTIFICATES, "v1"), "ClusterTrustBundle", bundles)
        .with_name_rule(NameRule::PathSegment)
        .fields(&[("spec.signerName", |bundle| text(bundle, "/spec/signerName"))])
        .printed(printers::cluster_trust_bundle());
    let request = namespaced((CERTIFICATES, "v1"), "PodCertificateRequest", requests)
        .subs(&[Sub::Status])
        .fields(&[
            ("spec.signerName", |request| text(request, "/spec/signerName")),
            ("spec.podName", |request| text(request, "/spec/podName")),
            ("spec.nodeName", |request| text(request, "/spec/nodeName")),
        ])
        .printed(printers::pod_certificate_request());
    let rule =
        cluster((RESOURCE, "v1"), "DeviceTaintRule", rules).subs(&[Sub::Status]).printed(printers::device_taint_rule());
    let migration = cluster((MIGRATION, "v1"), "StorageVersionMigration", migrations)
        .subs(&[Sub::Status])
        .printed(printers::storage_version_migration());
    [
        (Gate::ClusterTrustBundle, bundle, [CERTIFICATES, "v1beta1", bundles]),
        (Gate::PodCertificateRequest, request, [CERTIFICATES, "v1beta1", requests]),
        (Gate::DRADeviceTaintRules, rule, [RESOURCE, "v1beta2", rules]),
        (Gate::StorageVersionMigrator, migration, [MIGRATION, "v1beta1", migrations]),
    ]
}

pub(super) fn rows(features: Features) -> Vec<Resource> {
    gated_resources().into_iter().filter(|(gate, ..)| features.is_on(*gate)).map(|(_, row, _)| row).collect()
}

pub(super) fn beta_rows(features: Features) -> Vec<Resource> {
    let beta = |(_, mut row, [group, version, plural]): (Gate, Resource, [&'static str; 3])| {
        row.version = version.into();
        if group != RESOURCE && features.version() >= Version::V1_37 {
            let warning = format!("{} {} is deprecated in v1.37+, unavailable in v1.40+", row.api_version(), row.kind);
            row.deprecated = Some(format!("{warning}; use {group}/v1 {}", row.kind).into());
        }
        row.stored_as(crate::conversion::beta_to_v1_conversion(group, plural))
    };
    gated_resources().into_iter().filter(|(gate, ..)| features.is_on(*gate)).map(beta).collect()
}
