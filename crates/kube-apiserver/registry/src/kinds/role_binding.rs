//! RoleBinding. Its `roleRef` is immutable.

use k8s_openapi::api::rbac::v1::RoleBinding;

use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, rbac};

pub struct Rules;

impl Strategy for Rules {
    type Object = RoleBinding;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn default(&self, object: &mut RoleBinding) {
        rbac::default_ref(&mut object.role_ref);
        rbac::default_subjects(&mut object.subjects);
    }

    fn validate_create(&self, object: &RoleBinding, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        rbac::role_ref(&object.role_ref, &["Role", "ClusterRole"], &mut errs);
        rbac::subjects(&object.subjects, true, &mut errs);
        errs
    }

    fn validate_update(&self, new: &RoleBinding, old: &RoleBinding, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        rbac::immutable_role_ref(&new.role_ref, &old.role_ref, &mut errs);
        errs
    }
}
