//! `admissionregistration.k8s.io/v1`: admission webhooks and policies.

use super::cluster;
use crate::printers::admission;
use crate::table::{Resource, Sub};

const ADMISSION: (&str, &str) = ("admissionregistration.k8s.io", "v1");

pub(super) fn rows() -> Vec<Resource> {
    let rows = [
        cluster(ADMISSION, "MutatingAdmissionPolicy", "mutatingadmissionpolicies")
            .printed(admission::mutating_policy()),
        cluster(ADMISSION, "MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings")
            .printed(admission::policy_binding()),
        cluster(ADMISSION, "MutatingWebhookConfiguration", "mutatingwebhookconfigurations")
            .printed(admission::webhook_configuration()),
        cluster(ADMISSION, "ValidatingAdmissionPolicy", "validatingadmissionpolicies")
            .subs(&[Sub::Status])
            .printed(admission::validating_policy()),
        cluster(ADMISSION, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings")
            .printed(admission::policy_binding()),
        cluster(ADMISSION, "ValidatingWebhookConfiguration", "validatingwebhookconfigurations")
            .printed(admission::webhook_configuration()),
    ];
    rows.into_iter().map(|row| Resource { categories: vec!["api-extensions".into()], ..row }).collect()
}
