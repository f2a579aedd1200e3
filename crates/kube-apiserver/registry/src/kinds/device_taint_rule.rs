//! DeviceTaintRule.

use api::ErrorList;
use api::promoted::DeviceTaintRule;

use crate::strategy::{Context, Strategy};

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = DeviceTaintRule;

    fn default(&self, _object: &mut DeviceTaintRule) {}

    fn validate_create(&self, _object: &DeviceTaintRule, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }

    fn validate_update(&self, _new: &DeviceTaintRule, _old: &DeviceTaintRule, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }
}
