//! RBAC kinds, authentication and authorization reviews, and CertificateSigningRequests.

use super::{cluster, namespaced, review_resource, text};
use crate::names::NameRule;
use crate::printers::{certificates, rbac};
use crate::table::{Resource, Scope, Sub};

const AUTHENTICATION: (&str, &str) = ("authentication.k8s.io", "v1");
const AUTHORIZATION: (&str, &str) = ("authorization.k8s.io", "v1");
const CERTIFICATES: (&str, &str) = ("certificates.k8s.io", "v1");
const RBAC: (&str, &str) = ("rbac.authorization.k8s.io", "v1");

pub(super) fn rows() -> Vec<Resource> {
    vec![
        review_resource(AUTHENTICATION, "SelfSubjectReview", "selfsubjectreviews", Scope::Cluster),
        review_resource(AUTHENTICATION, "TokenReview", "tokenreviews", Scope::Cluster),
        review_resource(AUTHORIZATION, "LocalSubjectAccessReview", "localsubjectaccessreviews", Scope::Namespaced),
        review_resource(AUTHORIZATION, "SelfSubjectAccessReview", "selfsubjectaccessreviews", Scope::Cluster),
        review_resource(AUTHORIZATION, "SelfSubjectRulesReview", "selfsubjectrulesreviews", Scope::Cluster),
        review_resource(AUTHORIZATION, "SubjectAccessReview", "subjectaccessreviews", Scope::Cluster),
        cluster(CERTIFICATES, "CertificateSigningRequest", "certificatesigningrequests")
            .short(&["csr"])
            .with_name_rule(NameRule::PathSegment)
            .subs(&[Sub::Approval, Sub::Status])
            .fields(&[("spec.signerName", |object| text(object, "/spec/signerName"))])
            .printed(certificates::certificate_signing_request()),
        cluster(RBAC, "ClusterRoleBinding", "clusterrolebindings")
            .with_name_rule(NameRule::PathSegment)
            .printed(rbac::binding()),
        cluster(RBAC, "ClusterRole", "clusterroles").with_name_rule(NameRule::PathSegment),
        namespaced(RBAC, "RoleBinding", "rolebindings").with_name_rule(NameRule::PathSegment).printed(rbac::binding()),
        namespaced(RBAC, "Role", "roles").with_name_rule(NameRule::PathSegment),
    ]
}
