//! Defaulting shared by several kinds: pod specs and their parts, pod templates, persistent volume claims.
//!
//! Every function is idempotent and fills only what is absent. Structs that upstream always writes out, even empty
//! (`resources: {}`), are filled too, so that what a client reads back has upstream's shape.

pub(crate) mod container;
pub(crate) mod device;
pub(crate) mod label_keys;
pub(crate) mod pod_spec;
pub mod template;
pub(crate) mod volume;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::amounts::ResourceList;

type Labels = BTreeMap<String, String>;

/// Sets a field if it is absent.
pub(crate) fn fill<T>(field: &mut Option<T>, value: T) {
    if field.is_none() {
        *field = Some(value);
    }
}

/// Like [`fill`], for strings, where upstream cannot tell an empty string from an absent one.
pub(crate) fn fill_text(field: &mut Option<String>, value: &str) {
    if field.as_deref().unwrap_or_default().is_empty() {
        *field = Some(value.to_owned());
    }
}

/// Like [`fill`], for numbers that are not pointers in Go, so that zero means absent.
pub(crate) fn fill_number<T: Default + PartialEq>(field: &mut Option<T>, value: T) {
    if field.as_ref().is_none_or(|v| *v == T::default()) {
        *field = Some(value);
    }
}

/// Adds the resources of `defaults` that a list lacks.
pub(crate) fn fill_list(list: &mut Option<ResourceList>, defaults: Option<&ResourceList>) {
    for (name, quantity) in defaults.into_iter().flatten() {
        list.get_or_insert_default().entry(name.clone()).or_insert_with(|| quantity.clone());
    }
}

pub(crate) fn percent(value: u8) -> IntOrString {
    IntOrString::String(format!("{value}%"))
}

/// Returns the zero quantity, which upstream writes in place of an absent one.
pub(crate) fn zero() -> Quantity {
    Quantity("0".to_owned())
}

pub(crate) fn round_up_to_milli<const N: usize>(lists: [&mut Option<ResourceList>; N]) {
    for quantity in lists.into_iter().flatten().flat_map(|list| list.values_mut()) {
        if let Ok(amount) = quantity.0.parse::<api::quantity::Quantity>()
            && amount.round_to_milli() != amount
        {
            quantity.0 = amount.round_to_milli().to_string();
        }
    }
}
