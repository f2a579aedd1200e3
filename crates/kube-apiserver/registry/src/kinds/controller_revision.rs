//! ControllerRevision. Its data is immutable, and only its revision number may change.

use k8s_openapi::api::apps::v1::ControllerRevision;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, immutable, non_negative};

pub struct Rules;

impl Strategy for Rules {
    type Object = ControllerRevision;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn validate_create(&self, object: &ControllerRevision, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if object.data.0.is_null() {
            errs.push(Error::required(&Path::new("data"), "data is mandatory"));
        } else if !object.data.0.is_object() {
            errs.push(Error::required(&Path::new("data"), "data must be a valid JSON object"));
        }
        non_negative(object.revision.unwrap_or_default(), &Path::new("revision"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &ControllerRevision, old: &ControllerRevision, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        immutable(&new.data, &old.data, &Path::new("data"), &mut errs);
        errs
    }
}
