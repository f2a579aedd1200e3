//! ConfigMap: at most 1 MiB of data, under keys that are valid file names. It cannot change once `immutable` is set.

use k8s_openapi::api::core::v1::ConfigMap;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, check_name, forbid_set, names};

/// The limit on the total size of the values of a ConfigMap or Secret.
pub(super) const MAX_BYTES: usize = 1024 * 1024;
pub(super) const MARKED_IMMUTABLE: &str = "field is immutable when `immutable` is set";

pub struct Rules;

impl Strategy for Rules {
    type Object = ConfigMap;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn validate_create(&self, object: &ConfigMap, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let mut total = 0;
        for (key, value) in object.data.iter().flatten() {
            let path = Path::new("data").key(key);
            check_name(key, names::config_map_key, &path, &mut errs);
            if object.binary_data.as_ref().is_some_and(|b| b.contains_key(key)) {
                errs.push(Error::invalid(&path, key.as_str(), "duplicate of key present in binaryData"));
            }
            total += value.len();
        }
        for (key, value) in object.binary_data.iter().flatten() {
            check_name(key, names::config_map_key, &Path::new("binaryData").key(key), &mut errs);
            total += value.0.len();
        }
        if total > MAX_BYTES {
            errs.push(Error::too_long(&Path::new("[]"), MAX_BYTES));
        }
        errs
    }

    fn validate_update(&self, new: &ConfigMap, old: &ConfigMap, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if old.immutable == Some(true) {
            let binary = |c: &ConfigMap| c.binary_data.clone().unwrap_or_default();
            let changed = [
                (new.immutable != Some(true), "immutable"),
                (new.data.clone().unwrap_or_default() != old.data.clone().unwrap_or_default(), "data"),
                (binary(new) != binary(old), "binaryData"),
            ];
            forbid_set(&changed, MARKED_IMMUTABLE, &Path::default(), &mut errs);
        }
        errs.extend(self.validate_create(new, ctx));
        errs
    }
}
