//! The strategy of custom resources: schema validation, and whether a write may change the spec or the status.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::field::{self, Path};
use api::jsonpath::JsonPath;
use api::table::{Resource, ScalePaths, Sub};
use api::{ErrorList, meta};
use registry::{Checked, Context, Decoded, Erased, Flags};
use schema::Custom;
use serde_json::{Error, Value};

use crate::blocking::run_blocking;

pub struct CustomStrategy {
    custom: Arc<Custom>,
    has_status: bool,
    scale: Option<ScalePaths>,
    /// Set while the CRD is terminating, when no objects may be created.
    is_terminating: AtomicBool,
}

impl CustomStrategy {
    pub fn new(row: &Resource, custom: Arc<Custom>) -> Self {
        let scale = row.custom.as_ref().and_then(|of| of.scale.clone());
        Self { custom, has_status: row.has_subresource(Sub::Status), scale, is_terminating: AtomicBool::new(false) }
    }

    pub fn mark_terminating(&self) {
        self.is_terminating.store(true, Ordering::Release);
    }

    pub fn is_terminating(&self) -> bool {
        self.is_terminating.load(Ordering::Acquire)
    }

    /// Validates small objects on the async worker, within a small CEL budget, to avoid the cost of `block_in_place`.
    /// After an error or beyond that budget, the full validation decides.
    fn validate(&self, new: &Value, old: Option<&Value>) -> ErrorList {
        if self.custom.is_valid_within_budget(new, old) {
            ErrorList::new()
        } else {
            run_blocking(|| self.custom.validate(new, old))
        }
    }

    /// Validates the changed fields that the scale subresource reads, because their values must fit into a Scale.
    fn add_scale_errors(&self, mut errors: ErrorList, new: &Value, old: &Value) -> ErrorList {
        let Some(paths) = &self.scale else { return errors };
        let mut check = |path: &JsonPath, fault: fn(&Value, &str) -> Option<String>| {
            let Some(value) = path.first(new).filter(|value| !value.is_null() && Some(*value) != path.first(old))
            else {
                return;
            };
            let at = format!(".{}", path.fields().unwrap_or_default().join("."));
            fault(value, &at)
                .into_iter()
                .for_each(|why| errors.push(field::Error::invalid(&Path::new(&at), value.clone(), &why)));
        };
        check(&paths.spec, replicas_error);
        check(&paths.status, replicas_error);
        paths
            .selector
            .iter()
            .for_each(|path| check(path, |value, at| (!value.is_string()).then(|| mistyped(value, at, "string"))));
        errors
    }
}

/// Restores all fields except `status` and `managedFields`, copying only those that differ.
fn keep_all_but_status(new: &mut Value, old: &Value) {
    restore_fields_except(new, old, &["metadata", "status"]);
    restore_fields_except(&mut new["metadata"], &old["metadata"], &["managedFields"]);
}

fn restore_fields_except(new: &mut Value, old: &Value, except: &[&str]) {
    let (Value::Object(new), Value::Object(old)) = (&mut *new, old) else { return new.clone_from(old) };
    new.retain(|name, value| except.contains(&name.as_str()) || old.get(name) == Some(value));
    for (name, value) in old.iter().filter(|(name, _)| !except.contains(&name.as_str())) {
        if !new.contains_key(name) {
            new.insert(name.clone(), value.clone());
        }
    }
}

fn replicas_error(value: &Value, path: &str) -> Option<String> {
    match value.as_i64() {
        None => Some(mistyped(value, path, "int64")),
        Some(..0) => Some("should be a non-negative integer".to_owned()),
        Some(count) => i32::try_from(count).is_err().then(|| format!("should be less than or equal to {}", i32::MAX)),
    }
}

fn mistyped(value: &Value, path: &str, wanted: &str) -> String {
    format!("{path} accessor error: {value} is not of the type {wanted}")
}

impl Erased for CustomStrategy {
    fn fill_defaults(&self, object: &mut Value, _: &mut Decoded) -> Result<(), Error> {
        registry::check_size(object)?;
        self.custom.default(object).map_err(serde::de::Error::custom)
    }

    fn prepare_create(&self, object: &mut Value, _: &Context, decoded: &mut Decoded) -> Result<(), Error> {
        if self.has_status {
            meta::copy_field(object, &Value::Null, "status");
            // A status may have a default, such as a Gateway's Pending conditions.
            self.fill_defaults(object, decoded)?;
        }
        Ok(())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context, _: &mut Decoded) -> Result<(), Error> {
        if ctx.status {
            keep_all_but_status(new, old);
        } else if self.has_status {
            meta::copy_field(new, old, "status");
        }
        Ok(())
    }

    fn check(&self, new: &Value, old: Option<&Value>, ctx: &Context, _: &mut Decoded) -> Result<Checked, Error> {
        let mut new = Cow::Borrowed(new);
        if old.is_none() && self.has_status && new.get("status").is_some() {
            new = Cow::Owned(crate::object::copy_fields(&new, |part| part != "status"));
        }
        let errors = match old.filter(|_| ctx.status) {
            Some(old) if self.custom.is_status_valid_within_budget(&new, old) => ErrorList::new(),
            Some(old) => run_blocking(|| self.custom.validate_status(&new, old)),
            None => self.validate(&new, old),
        };
        Ok((self.add_scale_errors(errors, &new, old.unwrap_or(&Value::Null)), Vec::new()))
    }

    fn flags(&self) -> Flags {
        Flags { has_generation: true, ..Flags::default() }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_write_changes_only_the_status_and_its_managers() {
        let old =
            json!({"metadata": {"name": "a", "uid": "1", "managedFields": [1]}, "spec": 1, "data": 1, "status": 1});
        let metadata = json!({"name": "a", "labels": {"a": "b"}, "managedFields": [2]});
        let mut new = json!({"metadata": metadata, "spec": 2, "other": 2, "status": 2});
        keep_all_but_status(&mut new, &old);
        let metadata = json!({"name": "a", "uid": "1", "managedFields": [2]});
        assert_eq!(new, json!({"metadata": metadata, "spec": 1, "data": 1, "status": 2}));
        let mut empty = json!({"metadata": {}});
        keep_all_but_status(&mut empty, &old);
        assert_eq!(empty, json!({"metadata": {"name": "a", "uid": "1"}, "spec": 1, "data": 1}));
    }
}
