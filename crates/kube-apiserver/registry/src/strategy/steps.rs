//! Runs the steps of a typed strategy on a JSON tree, reusing what earlier steps have left in [`Decoded`].

use std::collections::BTreeSet;

use api::ErrorList;
use k8s_openapi::Metadata;
use serde_json::{Error, Value};

use super::changes::Changed;
use super::draft::Decoded;
use super::{Checked, Context, Strategy, check_size};
use crate::decode;
use crate::overwrite::overwrite;

pub(super) fn default<S: Strategy>(rules: &S, tree: &mut Value, decoded: &mut Decoded) -> Result<(), Error> {
    check_size(tree)?;
    let mut object = decode_to_encode::<S>(tree, decoded)?;
    rules.default(&mut object);
    encode::<S>(object, tree, None, decoded)
}

pub(super) fn prepare_create<S: Strategy>(
    rules: &S,
    tree: &mut Value,
    ctx: &Context,
    decoded: &mut Decoded,
) -> Result<(), Error> {
    if is_prepared::<S>(decoded) {
        return Ok(());
    }
    // After larger edits, only encoding brings the spec into canonical form.
    let is_canonical = decoded.changed < Changed::Spec;
    let mut reused = reuse_decoded_object(rules, tree, true, decoded)?;
    if let Some(object) =
        reused.take_if(|new| decoded.changed <= Changed::Metadata && rules.is_prepared(new, None, ctx))
    {
        keep_for_next_step::<S>(object, tree, decoded);
        return Ok(());
    }
    let keeps_spec = is_canonical && reused.as_ref().is_some_and(|object| rules.prepare_create_keeps_spec(object));
    let mut object = reused.map_or_else(|| decode_to_encode::<S>(tree, decoded), Ok)?;
    rules.prepare_create(&mut object, ctx);
    let spec = if keeps_spec { take_spec(tree) } else { None };
    encode::<S>(object, tree, spec, decoded)
}

pub(super) fn prepare_update<S: Strategy>(
    rules: &S,
    tree: &mut Value,
    old: &Value,
    ctx: &Context,
    decoded: &mut Decoded,
) -> Result<(), Error> {
    if is_prepared::<S>(decoded) {
        return Ok(());
    }
    let status_only = S::STATUS_INDEPENDENT_OF_SPEC && ctx.status;
    let reused = reuse_decoded_object(rules, tree, !status_only, decoded)?;
    let keeps_spec = S::PREPARE_KEEPS_SPEC && reused.is_some() && decoded.changed <= Changed::Metadata;
    let mut spec = None;
    if status_only {
        spec = take_spec(tree).filter(|sent| *sent == old["spec"]).or_else(|| old.get("spec").cloned());
    } else if (keeps_spec && !ctx.status)
        || ((keeps_spec || !prepares_with_spec::<S>(ctx)) && tree["spec"] == old["spec"])
    {
        spec = take_spec(tree);
    }
    let lacks_spec = status_only || (reused.is_none() && spec.is_some());
    let old = decode_old::<S>(old, prepares_with_spec::<S>(ctx), decoded)?;
    let is_canonical = reused.is_some() && (decoded.changed <= Changed::Metadata || status_only);
    let mut object = reused.map_or_else(|| decode_to_encode::<S>(tree, decoded), Ok)?;
    if is_canonical && (spec.is_some() || !status_only) && rules.is_prepared(&object, Some(&old), ctx) {
        if let Some(spec) = spec {
            tree["spec"] = spec;
        }
        keep_for_next_step::<S>(object, tree, decoded);
    } else {
        rules.prepare_update(&mut object, &old, ctx);
        encode::<S>(object, tree, spec, decoded)?;
    }
    if lacks_spec {
        decoded.changed = decoded.changed.max(Changed::Spec);
    }
    decoded.old = Some(old);
    Ok(())
}

pub(super) fn check<S: Strategy>(
    rules: &S,
    tree: &Value,
    old: Option<&Value>,
    ctx: &Context,
    decoded: &mut Decoded,
) -> Result<Checked, Error> {
    let with_spec = !(S::STATUS_INDEPENDENT_OF_SPEC && ctx.status);
    let mut new = reuse_decoded_object(rules, tree, with_spec, decoded)?
        .map_or_else(|| decode_new::<S>(tree, with_spec, decoded), Ok)?;
    let mut old = old.map(|old| stored(rules, old, with_spec || S::STATUS_NEEDS_SPEC, ctx, decoded)).transpose()?;
    let errors = match &old {
        Some(old) => validate_update_ratcheted(rules, &new, old, ctx),
        None => rules.validate_create(&new, ctx),
    };
    let warnings = match &old {
        _ if !errors.is_empty() => Vec::new(),
        _ if ctx.status => rules.status_warnings(&new),
        Some(old) => rules.update_warnings(&new, old),
        None => rules.warnings(&new),
    };
    let metadata = [Some(&mut *new), old.as_deref_mut()].map(|object| Some(std::mem::take(object?.metadata_mut())));
    decoded.metadata = Some(Box::new(metadata));
    Ok((errors, warnings))
}

/// Returns only the errors that an update introduces. Rules get stricter and defaults change, and stored objects must
/// still accept status updates and lose their finalizers.
fn validate_update_ratcheted<S: Strategy>(rules: &S, new: &S::Object, old: &S::Object, ctx: &Context) -> ErrorList {
    if rules.validate_update(new, old, ctx).is_empty() {
        return ErrorList::new();
    }
    let (mut new, mut old) = (new.clone(), old.clone());
    rules.default(&mut new);
    rules.default(&mut old);
    let known: BTreeSet<_> = rules.validate_update(&old, &old, ctx).iter().map(ToString::to_string).collect();
    let errors = rules.validate_update(&new, &old, ctx);
    errors.iter().filter(|error| errors.is_full() || !known.contains(&error.to_string())).cloned().collect()
}

/// Returns whether the kind has nothing to prepare, and the tree is still as defaulting wrote it.
fn is_prepared<S: Strategy>(decoded: &Decoded) -> bool {
    !S::PREPARE_CHANGES_OBJECT && decoded.new.is_some() && decoded.changed <= Changed::Metadata
}

fn prepares_with_spec<S: Strategy>(ctx: &Context) -> bool {
    if ctx.status { !S::STATUS_INDEPENDENT_OF_SPEC } else { !S::PREPARE_UPDATE_IGNORES_SPEC }
}

fn take_spec(tree: &mut Value) -> Option<Value> {
    tree.as_object_mut()?.remove("spec")
}

/// Returns the previous step's object with the edits since then, or `None` if the tree has to be decoded again.
fn reuse_decoded_object<S: Strategy>(
    rules: &S,
    tree: &Value,
    with_spec: bool,
    decoded: &mut Decoded,
) -> Result<Option<Box<S::Object>>, Error> {
    let changed = decoded.changed;
    let kept = decoded.new.take().filter(|_| changed < Changed::Anything && tree["metadata"].is_object());
    let Some(mut object) = kept.and_then(|kept| kept.downcast::<S::Object>().ok()) else { return Ok(None) };
    if with_spec && changed > Changed::Metadata && !rules.refresh_spec(&mut object, &tree["spec"], changed)? {
        return Ok(None);
    }
    if changed > Changed::Nothing {
        *object.metadata_mut() = decode::metadata_without_managed_fields(&tree["metadata"])?;
        decoded.conversions.partial += 1;
    }
    Ok(Some(object))
}

/// Returns the stored object for validation, reusing what preparation has decoded of it.
fn stored<S: Strategy>(
    rules: &S,
    old: &Value,
    with_spec: bool,
    ctx: &Context,
    decoded: &mut Decoded,
) -> Result<Box<S::Object>, Error> {
    if let Some(mut object) = decoded.old.take().and_then(|kept| kept.downcast::<S::Object>().ok())
        && (!with_spec
            || prepares_with_spec::<S>(ctx)
            || rules.refresh_spec(&mut object, &old["spec"], Changed::Spec)?)
    {
        return Ok(object);
    }
    decode_old::<S>(old, with_spec, decoded)
}

/// Decodes a tree that [`encode`] will overwrite. Whole numbers lose their fractions first, so that the object still
/// equals the tree afterwards.
fn decode_to_encode<S: Strategy>(tree: &mut Value, decoded: &mut Decoded) -> Result<Box<S::Object>, Error> {
    if S::HAS_FLOAT_FIELDS {
        api::meta::normalize_whole_floats(tree);
    }
    decode_new::<S>(tree, true, decoded)
}

fn decode_new<S: Strategy>(tree: &Value, with_spec: bool, decoded: &mut Decoded) -> Result<Box<S::Object>, Error> {
    decoded.conversions.decoded += 1;
    decode_boxed::<S>(tree, with_spec)
}

fn decode_old<S: Strategy>(tree: &Value, with_spec: bool, decoded: &mut Decoded) -> Result<Box<S::Object>, Error> {
    decoded.conversions.decoded_old += 1;
    decode_boxed::<S>(tree, with_spec)
}

fn decode_boxed<S: Strategy>(tree: &Value, with_spec: bool) -> Result<Box<S::Object>, Error> {
    Ok(Box::new(if with_spec { decode::without_managed_fields(tree)? } else { decode::without_spec(tree)? }))
}

/// Keeps an object that already matches its tree for the next step.
fn keep_for_next_step<S: Strategy>(object: Box<S::Object>, tree: &mut Value, decoded: &mut Decoded) {
    decoded.changed = if omit_empty_metadata(tree) { Changed::Metadata } else { Changed::Nothing };
    decoded.new = Some(object);
}

/// Writes the object over its tree, and keeps it for the next step.
///
/// A given `spec` is used instead of the object's own.
fn encode<S: Strategy>(
    object: Box<S::Object>,
    tree: &mut Value,
    spec: Option<Value>,
    decoded: &mut Decoded,
) -> Result<(), Error> {
    let skipped = spec.is_some().then_some("spec");
    match skipped {
        Some(_) => decoded.conversions.partial += 1,
        None => decoded.conversions.encoded += 1,
    }
    decoded.changed = write_back(tree, spec, &|tree| overwrite(tree, &*object, skipped))?;
    decoded.new = Some(object);
    if S::HAS_FLOAT_FIELDS {
        api::meta::normalize_whole_floats(tree);
    }
    Ok(())
}

type WriteTreeFn<'a> = &'a dyn Fn(&mut Value) -> Result<(), Error>;

/// Writes a typed object in the form that Go gives it, keeping the tree's `managedFields`.
///
/// Returns the parts of that form that may decode to something other than the object.
fn write_back(tree: &mut Value, spec: Option<Value>, write: WriteTreeFn<'_>) -> Result<Changed, Error> {
    let had_selector = tree["spec"]["selector"].is_object();
    let metadata = tree.get_mut("metadata").and_then(Value::as_object_mut);
    let owners = metadata.and_then(|metadata| metadata.remove_entry("managedFields"));
    write(tree)?;
    if spec.is_some() {
        // An absent spec would be filled with zero values.
        tree["spec"] = Value::Null;
    }
    let omitted = omit_empty_metadata(tree);
    let changed = super::zero_values::fill(tree, had_selector);
    if let Some(spec) = spec {
        tree["spec"] = spec;
    }
    if let Some(metadata) = tree.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.extend(owners);
    }
    Ok(if omitted { changed.max(Changed::Metadata) } else { changed })
}

/// Removes empty lists and maps from the metadata, as Go's encoder does. Returns whether there were any.
pub(super) fn omit_empty_metadata(object: &mut Value) -> bool {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return false };
    let before = metadata.len();
    for field in ["labels", "annotations", "finalizers", "ownerReferences"] {
        let empty = match metadata.get(field) {
            Some(Value::Array(items)) => items.is_empty(),
            Some(Value::Object(entries)) => entries.is_empty(),
            _ => false,
        };
        if empty {
            metadata.remove(field);
        }
    }
    metadata.len() != before
}
