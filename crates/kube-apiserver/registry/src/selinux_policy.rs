//! Accepts `seLinuxChangePolicy: MountOption`, which the typed validation refuses because it knows no feature gates.

use api::ErrorList;
use api::field::{Error, Kind};
use serde_json::Value;

const FIELD: &str = ".securityContext.seLinuxChangePolicy";
const MOUNT_OPTION: &str = "MountOption";

/// Removes the error about that value. Call it while the `SELinuxMount` gate is on. Otherwise ratcheting still
/// accepts updates of the objects that have the value.
pub(crate) fn allow_mount_option(object: &Value, errors: &mut ErrorList) {
    for error in std::mem::take(errors).iter() {
        let path = error.path.to_string();
        let is_policy = error.kind == Kind::NotSupported && path.ends_with(FIELD);
        match object.pointer(&format!("/{}", path.replace('.', "/"))).filter(|_| is_policy) {
            Some(value) if value == MOUNT_OPTION => {}
            Some(value) => errors.push(Error::not_supported(&error.path, value.clone(), &[MOUNT_OPTION, "Recursive"])),
            None => errors.push(error.clone()),
        }
    }
}
