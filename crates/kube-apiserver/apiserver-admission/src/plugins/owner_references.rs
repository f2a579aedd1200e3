//! OwnerReferencesPermissionEnforcement: keeps users from deleting objects, or blocking their deletion, by way of the
//! garbage collector.

use apiserver_model::object::items;
use std::collections::HashSet;

use api::{ApiError, meta};
use apiserver_model::authz;
use schema::Gvk;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// Changing owners needs `delete` on the object. Setting `blockOwnerDeletion` needs `update` on the owner's finalizers.
///
/// `resource_of` returns the plural of a kind and whether it is namespaced.
pub async fn validate(
    a: &Attributes<'_>,
    object: &Value,
    resource_of: impl Fn(&Gvk) -> Option<(String, bool)>,
) -> Result<(), ApiError> {
    let old = a.old.unwrap_or(&Value::Null);
    if owners(object).eq(owners(old)) {
        return Ok(());
    }
    let (row, namespace, name) = (&a.kind.row, meta::namespace(object), meta::name(object));
    let require = |version: &str, subresource: &str, access: authz::Attributes, why: &str| {
        let access = authz::Attributes { version: version.to_owned(), subresource: subresource.to_owned(), ..access };
        let decision = a.authorizer.decide(a.writer.user, &access);
        if decision.allowed { Ok(()) } else { Err(a.forbidden(name, &format!("{why}: {}, <nil>", decision.reason))) }
    };
    if a.operation == Operation::Update {
        let delete = authz::Attributes::resource("delete", &row.group, &row.plural, namespace, name);
        require(&row.version, a.subresource, delete, "cannot set an ownerRef on a resource you can't delete")?;
    }
    let blocked: HashSet<_> = blocking_owners(old).map(owner_uid).collect();
    let added = Vec::from_iter(blocking_owners(object).filter(|owner| !blocked.contains(&owner_uid(owner))));
    // A user who may finalize anything can also name an owner whose kind is not served yet.
    let anything = authz::Attributes::resource("update", "*", "*", "", "*");
    if added.is_empty() || require("*", "finalizers", anything, "").is_ok() {
        return Ok(());
    }
    for owner in added {
        let [api_version, kind, owner_name] =
            ["apiVersion", "kind", "name"].map(|field| owner[field].as_str().unwrap_or_default());
        let gvk = Gvk::from_type(api_version, kind);
        let Some((plural, is_namespaced)) = resource_of(&gvk) else {
            a.listers.check_crds_loaded()?;
            let why = format!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion \
                 {api_version} Kind {kind}: no matches for kind {kind:?} in version {api_version:?}"
            );
            return Err(a.forbidden(name, &why));
        };
        let namespace = if is_namespaced { namespace } else { "" };
        let update = authz::Attributes::resource("update", &gvk.group, &plural, namespace, owner_name);
        let why = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on";
        require(&gvk.version, "finalizers", update, why)?;
    }
    Ok(())
}

fn owners(object: &Value) -> impl Iterator<Item = &Value> {
    items(&object["metadata"]["ownerReferences"])
}

fn blocking_owners(object: &Value) -> impl Iterator<Item = &Value> {
    owners(object).filter(|owner| owner["blockOwnerDeletion"] == true)
}

fn owner_uid(owner: &Value) -> Option<&str> {
    owner["uid"].as_str()
}
