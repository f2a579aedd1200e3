//! Adds the zero values that Go always writes. The generated types omit absent fields, but Go writes some of them as
//! `null` or empty. The schema says which ([`Field::always`]).
//!
//! This runs on every write, so each kind's schema is reduced once to the few paths that lead to such a field.

use std::collections::HashMap;
use std::sync::LazyLock;

use schema::{Field, Node, Scalar, Schemas, Shape};
use serde_json::{Map, Value, json};

use super::changes::Changed;

/// Says which zero value to fill in for one field of an object, and for the fields below it.
struct FieldFill {
    name: &'static str,
    /// The value to write if the field is absent or an empty list.
    zero: Option<Value>,
    /// The steps for the field's value, or for each of its items.
    inside: Vec<FieldFill>,
}

const fn gvk<T: k8s_openapi::Resource>() -> [&'static str; 3] {
    [T::GROUP, T::VERSION, T::KIND]
}

macro_rules! stored_gvks {
    ($($module:ident: $kind:ty,)*) => { &[$(gvk::<$kind>()),*] };
}

/// The group, version and kind of each row in `kinds`, where a test compares the two.
pub(crate) const KINDS: &[[&str; 3]] = schema::stored_kinds!(stored_gvks);

static FILLS_BY_KIND: LazyLock<HashMap<[&str; 3], Vec<FieldFill>>> = LazyLock::new(|| {
    let with_plan =
        |&gvk: &[&'static str; 3]| Some((gvk, fills_for_schema(Schemas::builtin().kind(gvk[0], gvk[1], gvk[2])?)));
    KINDS.iter().filter_map(with_plan).collect()
});

/// Adds the zero values to `written`, the encoding of a generated type. `had_selector` says whether the original object
/// had a `spec.selector`.
///
/// Returns the parts that may now decode to something other than that object.
pub(crate) fn fill(written: &mut Value, had_selector: bool) -> Changed {
    let mut changed = Changed::Nothing;
    let [api_version, kind] =
        ["apiVersion", "kind"].map(|field| written[field].as_str().unwrap_or_default().to_owned());
    let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
    for step in FILLS_BY_KIND.get(&[group, version, &kind]).into_iter().flatten() {
        let mut is_exact = true;
        apply_fills(std::slice::from_ref(step), written, &mut is_exact);
        if !is_exact {
            changed = changed.max(if step.name == "spec" { Changed::Spec } else { Changed::Anything });
        }
    }
    // A missing selector gets a different error than `{}`, but both decode to the same value.
    if group == "apps" && written["spec"]["selector"].as_object().is_some_and(Map::is_empty) {
        let marked = had_selector.then(|| json!({"matchLabels": {}}));
        written["spec"]["selector"] = marked.into();
        changed = changed.max(Changed::Spec);
    }
    changed
}

fn apply_fills(steps: &[FieldFill], value: &mut Value, is_exact: &mut bool) {
    let members = match value {
        Value::Array(items) if !steps.is_empty() => {
            return items.iter_mut().for_each(|item| apply_fills(steps, item, is_exact));
        }
        Value::Object(members) => members,
        _ => return,
    };
    for step in steps {
        match (members.get_mut(step.name), &step.zero) {
            (Some(member), Some(zero)) if member.as_array().is_some_and(Vec::is_empty) => {
                member.clone_from(zero);
                *is_exact = false;
            }
            (Some(member), _) => apply_fills(&step.inside, member, is_exact),
            (None, Some(zero)) => {
                members.insert(step.name.to_owned(), zero.clone());
                *is_exact &= zero.is_null();
            }
            (None, None) => {}
        }
    }
}

fn fills_for_schema(node: &'static Node) -> Vec<FieldFill> {
    let step = |field: &'static Field| {
        // The generated types write required fields themselves, but an empty list as `[]` instead of null.
        let is_list = matches!(field.node.resolve().shape, Shape::List(_));
        let zero = (field.always && (is_list || !field.required)).then(|| zero(field));
        let inside = fills_for_schema(&field.node);
        (zero.is_some() || !inside.is_empty()).then_some(FieldFill { name: &field.name, zero, inside })
    };
    match &node.resolve().shape {
        // This is the only recursive type, and it has no such field.
        _ if node.definition().is_some_and(|of| of.short_name() == "JSONSchemaProps") => Vec::new(),
        Shape::List(item) => fills_for_schema(item),
        Shape::Object(object) => object.fields.iter().filter_map(step).collect(),
        _ => Vec::new(),
    }
}

/// Returns Go's zero value of the field. A string whose empty value is meaningful is a pointer in Go.
pub(crate) fn zero(field: &Field) -> Value {
    match &field.node.resolve().shape {
        Shape::Object(object) if field.always => {
            object.fields.iter().filter(|inner| inner.always).map(|inner| (&*inner.name, zero(inner))).collect()
        }
        Shape::Scalar(Scalar::String) if !field.zero => "".into(),
        Shape::Scalar(Scalar::Int32 | Scalar::Int64) if field.always || !field.zero => 0.into(),
        Shape::Scalar(Scalar::Boolean) if field.always || !field.zero => false.into(),
        _ => Value::Null,
    }
}
