//! The strategy of custom resources: their schema, and which half a write may change.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::table::{Resource, Sub};
use api::{ErrorList, meta};
use registry::{Context, Erased};
use schema::Custom;
use serde_json::{Error, Value};

use crate::busy::apart;

pub struct CustomRules {
    custom: Arc<Custom>,
    has_status: bool,
    /// The definition is being deleted: nothing new may come.
    closing: AtomicBool,
}

impl CustomRules {
    pub fn new(row: &Resource, custom: Arc<Custom>) -> Self {
        Self { custom, has_status: row.has(Sub::Status), closing: AtomicBool::new(false) }
    }

    pub fn close(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }
}

impl Erased for CustomRules {
    fn default(&self, object: &mut Value) -> Result<(), Error> {
        self.custom.default(object).map_err(serde::de::Error::custom)
    }

    fn prepare_create(&self, object: &mut Value, _ctx: &Context) -> Result<(), Error> {
        if self.has_status {
            meta::copy(object, &Value::Null, "status");
            // A status may have a default, such as a Gateway's Pending conditions.
            self.default(object)?;
        }
        Ok(())
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, ctx: &Context) -> Result<(), Error> {
        if ctx.status {
            let mut changed = old.clone();
            meta::copy(&mut changed, new, "status");
            if let Some(metadata) = changed.get_mut("metadata") {
                meta::copy(metadata, &new["metadata"], "managedFields");
            }
            *new = changed;
        } else if self.has_status {
            meta::copy(new, old, "status");
        }
        Ok(())
    }

    fn validate_create(&self, object: &Value, _ctx: &Context) -> Result<ErrorList, Error> {
        let mut object = Cow::Borrowed(object);
        if self.has_status && object.get("status").is_some() {
            meta::copy(object.to_mut(), &Value::Null, "status");
        }
        Ok(apart(|| self.custom.validate(&object, None)))
    }

    fn validate_update(&self, new: &Value, old: &Value, ctx: &Context) -> Result<ErrorList, Error> {
        Ok(apart(
            || if ctx.status { self.custom.validate_status(new, old) } else { self.custom.validate(new, Some(old)) },
        ))
    }

    fn warnings(&self, _object: &Value) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn allow_create_on_update(&self) -> bool {
        false
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn orphans_by_default(&self) -> bool {
        false
    }

    fn grace_period_seconds(&self, _object: &Value) -> Result<Option<i64>, Error> {
        Ok(None)
    }
}
