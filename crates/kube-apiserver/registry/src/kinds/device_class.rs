//! DeviceClass: the selectors of the devices in a class, and the configuration for their driver.

use k8s_openapi::api::resource::v1::DeviceClass;

use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, device, spec};

pub struct Rules;

impl Strategy for Rules {
    type Object = DeviceClass;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut DeviceClass) {
        object.spec.get_or_insert_default();
    }

    fn validate_create(&self, object: &DeviceClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        device::class_spec(&object.spec.clone().unwrap_or_default(), None, &spec(), &mut errs);
        errs
    }

    fn validate_update(&self, new: &DeviceClass, old: &DeviceClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        device::class_spec(&new.spec.clone().unwrap_or_default(), old.spec.as_ref(), &spec(), &mut errs);
        errs
    }
}
