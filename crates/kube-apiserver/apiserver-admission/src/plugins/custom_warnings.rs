//! Warnings for a write of a custom resource, which depend on the old object.

use api::meta;
use api::objectmeta::STANDARD_FINALIZERS;
use apiserver_model::blocking::run_blocking;
use serde_json::Value;

use crate::plugin::Attributes;

pub fn warn(a: &Attributes<'_>, object: &Value) {
    let Some(custom) = &a.kind.custom else { return };
    if let Some(old) = a.old.filter(|_| custom.has_ratcheted()) {
        run_blocking(|| custom.ratcheted_errors(object, old)).iter().for_each(|error| a.writer.warn(error.to_string()));
    }
    let before = a.old.map(meta::finalizers).unwrap_or_default();
    for name in meta::finalizers(object) {
        if !name.contains('/') && !STANDARD_FINALIZERS.contains(&name) && !before.contains(&name) {
            let path = if name.contains('.') { " including a path (/)" } else { "" };
            a.writer.warn(format!(
                "metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name{path} to avoid accidental \
                 conflicts with other finalizer writers"
            ));
        }
    }
}
