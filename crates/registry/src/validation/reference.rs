//! References to other objects.

use k8s_openapi::api::core::v1::SecretReference;

use super::{ErrorList, Path, required, text};

pub fn secret(reference: &SecretReference, path: &Path, errs: &mut ErrorList) {
    required(text(&reference.name), &path.child("name"), errs);
    required(text(&reference.namespace), &path.child("namespace"), errs);
}
