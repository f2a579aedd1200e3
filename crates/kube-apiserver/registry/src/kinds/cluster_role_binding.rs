//! ClusterRoleBinding. Its `roleRef` is immutable.

use k8s_openapi::api::rbac::v1::ClusterRoleBinding;

use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, rbac};

pub struct Rules;

impl Strategy for Rules {
    type Object = ClusterRoleBinding;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn default(&self, object: &mut ClusterRoleBinding) {
        rbac::default_ref(&mut object.role_ref);
        rbac::default_subjects(&mut object.subjects);
    }

    fn validate_create(&self, object: &ClusterRoleBinding, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        rbac::role_ref(&object.role_ref, &["ClusterRole"], &mut errs);
        rbac::subjects(&object.subjects, false, &mut errs);
        errs
    }

    fn validate_update(&self, new: &ClusterRoleBinding, old: &ClusterRoleBinding, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        rbac::immutable_role_ref(&new.role_ref, &old.role_ref, &mut errs);
        errs
    }
}
