//! Reads related objects. For those of a custom resource, a failed read does not prevent the verdict `Healthy`.

use std::rc::Rc;

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{ENDPOINT_SLICE, Resource};
use crate::custom_resources::catalog::Entry;
use crate::custom_resources::links::Link;
use crate::custom_resources::operators::{is_built_in, is_same_project};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::syntax::text;

/// The custom kinds that pass `keep`.
pub fn custom_kinds(cx: &mut Investigation<'_>, keep: &dyn Fn(&Resource) -> bool) -> Vec<Rc<Resource>> {
    let kinds = cx.catalog.kinds().map(|all| all.iter().filter(|kind| keep(kind)).cloned().collect());
    cx.or_not_examined("custom resources", kinds).unwrap_or_default()
}

/// Visits the catalog's entries in a namespace, or in all if it is empty. Returns whether every list was read.
pub fn visit_catalog_entries(
    cx: &mut Investigation<'_>,
    kinds: &[Rc<Resource>],
    namespace: &str,
    visit: &mut dyn FnMut(&Entry),
) -> bool {
    let mut failed = Vec::new();
    for (kind, list) in kinds.iter().zip(cx.catalog.list(kinds, namespace)) {
        match list {
            Ok(list) => {
                list.iter().filter(|it| namespace.is_empty() || it.namespace == namespace).for_each(&mut *visit)
            }
            Err(reason) => failed.push((&kind.plural, reason)),
        }
    }
    if let Some((_, reason)) = failed.first() {
        cx.not_examined(&text::list(failed.iter().map(|(plural, _)| plural)), reason);
    }
    failed.is_empty()
}

/// Finds the kind of a link from an object of the API group `from`.
pub fn resolve(cx: &mut Investigation<'_>, link: &Link, from: &str) -> Option<Resource> {
    let is_match = |group: &str, kind: &str| {
        kind.eq_ignore_ascii_case(&link.kind) && link.group.as_ref().is_none_or(|wanted| wanted == group)
    };
    let built_in =
        api::resources::all().iter().find(|it| is_match(&it.group, &it.kind) && !link.is_guessed).map(|it| {
            let [group, version, kind, plural] =
                [&it.group, &it.version, &it.kind, &it.plural].map(ToString::to_string);
            Resource { group, version, kind, plural, namespaced: it.namespaced() }
        });
    if built_in.is_some() {
        return built_in;
    }
    let found = custom_kinds(cx, &|it| is_match(&it.group, &it.kind));
    let nearest = found.iter().min_by_key(|it| (it.group != from, !is_same_project(&it.group, from)))?;
    (is_same_project(&nearest.group, from) || (found.len() == 1 && !link.is_guessed)).then(|| (**nearest).clone())
}

/// Reads the target of a link. A link to a namespaced kind that has no namespace cannot be checked.
pub fn get(cx: &mut Investigation<'_>, resource: &Resource, link: &Link) -> Lookup {
    if resource.namespaced && link.namespace.is_empty() {
        return Lookup::Unchecked;
    }
    let namespace = if resource.namespaced { &link.namespace } else { "" };
    cx.read_optional(|cx| cx.get(resource.as_kind(), namespace, &link.name))
}

pub fn find(cx: &mut Investigation<'_>, link: &Link, from: &str) -> Option<Value> {
    let resource = resolve(cx, link, from)?;
    get(cx, &resource, link).found()
}

/// The custom resource that owns an object.
pub fn owner(cx: &mut Investigation<'_>, object: &Value) -> Option<Value> {
    let reference = object.items("/metadata/ownerReferences").find(|owner| !is_built_in(owner.group()))?;
    find(cx, &Link::new(object, reference, "")?, reference.group())
}

pub fn endpoint_slices(cx: &mut Investigation<'_>, service: &Value, visit: &mut dyn FnMut(Value)) -> Option<()> {
    let labels = format!("kubernetes.io/service-name={}", service.name());
    cx.list(ENDPOINT_SLICE.within(service.namespace()).labels(&labels), visit)
}
