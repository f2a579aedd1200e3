//! Role.

use k8s_openapi::api::rbac::v1::Role;

use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, rbac};

pub struct Rules;

impl Strategy for Rules {
    type Object = Role;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn validate_create(&self, object: &Role, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        rbac::rules(&object.rules, true, &mut errs);
        errs
    }
}
