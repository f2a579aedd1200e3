//! VolumeAttributesClass: immutable parameters that a CSI driver applies to volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::storage::v1::VolumeAttributesClass;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, names, required_name};

const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETERS_BYTES: usize = 256 << 10;

pub struct Rules;

impl Strategy for Rules {
    type Object = VolumeAttributesClass;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn validate_create(&self, object: &VolumeAttributesClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        required_name(&object.driver_name.to_lowercase(), names::qualified_name, &Path::new("driverName"), &mut errs);
        let path = Path::new("parameters");
        if object.parameters.as_ref().is_none_or(BTreeMap::is_empty) {
            errs.push(Error::required(&path, "must contain at least one key/value pair"));
        }
        validate_parameters(&object.parameters, &path, &mut errs);
        errs
    }

    fn validate_update(&self, new: &VolumeAttributesClass, old: &VolumeAttributesClass, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        if new.driver_name != old.driver_name {
            errs.push(Error::forbidden(&Path::new("driverName"), "updates to driverName are forbidden."));
        }
        if new.parameters.clone().unwrap_or_default() != old.parameters.clone().unwrap_or_default() {
            errs.push(Error::forbidden(&Path::new("parameters"), "updates to parameters are forbidden."));
        }
        errs
    }
}

/// Validates the parameters of a VolumeAttributesClass or a StorageClass.
pub(super) fn validate_parameters(given: &Option<BTreeMap<String, String>>, path: &Path, errs: &mut ErrorList) {
    let none = BTreeMap::new();
    let given = given.as_ref().unwrap_or(&none);
    if given.len() > MAX_PARAMETERS {
        errs.push(Error::too_long(path, MAX_PARAMETERS));
        return;
    }
    if given.contains_key("") {
        errs.push(Error::invalid(path, "", "field can not be empty."));
    }
    if given.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>() > MAX_PARAMETERS_BYTES {
        errs.push(Error::too_long(path, MAX_PARAMETERS_BYTES));
    }
}
