//! ServiceAccount: an identity with references to secrets; nothing in it is checked beyond its name.

use k8s_openapi::api::core::v1::{ObjectReference, ServiceAccount};

use crate::strategy::{Context, Strategy};
use crate::validation::ErrorList;
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = ServiceAccount;

    fn is_prepared(&self, new: &ServiceAccount, _old: Option<&ServiceAccount>, _ctx: &Context) -> bool {
        new.secrets.is_none()
    }

    fn prepare_create(&self, object: &mut ServiceAccount, _ctx: &Context) {
        keep_only_secret_names(object);
    }

    fn prepare_update(&self, new: &mut ServiceAccount, _old: &ServiceAccount, _ctx: &Context) {
        keep_only_secret_names(new);
    }

    fn validate_create(&self, _object: &ServiceAccount, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }

    fn warnings(&self, object: &ServiceAccount) -> Vec<String> {
        let advice = "metadata.annotations[kubernetes.io/enforce-mountable-secrets]: deprecated in v1.32+; \
            prefer separate namespaces to isolate access to mounted secrets";
        let applies = object
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|all| all.contains_key("kubernetes.io/enforce-mountable-secrets"))
            && warnings::is_new(&object.metadata);
        Vec::from_iter(applies.then(|| advice.to_owned()))
    }
}

/// Keeps only the name of each Secret reference, since the Secrets are in the ServiceAccount's namespace.
fn keep_only_secret_names(object: &mut ServiceAccount) {
    for secret in object.secrets.iter_mut().flatten() {
        *secret = ObjectReference { name: secret.name.take(), ..ObjectReference::default() };
    }
}
