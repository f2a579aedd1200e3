//! The strategies of beta versions. They apply the defaults of v1, which has the same fields. The API server prepares
//! and validates an object after it has converted it to v1.

use api::ErrorList;
use schema::Schemas;
use serde_json::{Error, Value};

use super::Row;
use crate::strategy::{Context, Erased};

/// The v1 strategy of a kind, with the `apiVersion` of v1 and of the beta version.
struct Beta(&'static dyn Erased, [String; 2]);

/// Wraps `rules`, the strategy of `stable`. Returns `None` if that kind does not exist in `version`.
pub(super) fn of(stable: &Row, version: &str, rules: &'static dyn Erased) -> Option<&'static dyn Erased> {
    Schemas::builtin().kind(stable.group, version, stable.kind)?;
    let versions = [stable.version, version].map(|version| format!("{}/{version}", stable.group));
    Some(Box::leak(Box::new(Beta(rules, versions))))
}

fn set_version(object: &mut Value, api_version: &str) {
    if let Some(field) = object.get_mut("apiVersion") {
        *field = api_version.into();
    }
}

impl Erased for Beta {
    fn default(&self, object: &mut Value) -> Result<(), Error> {
        set_version(object, &self.1[0]);
        let result = self.0.default(object);
        set_version(object, &self.1[1]);
        result
    }

    fn prepare_create(&self, _object: &mut Value, _ctx: &Context) -> Result<(), Error> {
        Ok(())
    }

    fn prepare_update(&self, _new: &mut Value, _old: &Value, _ctx: &Context) -> Result<(), Error> {
        Ok(())
    }

    fn validate_create(&self, _object: &Value, _ctx: &Context) -> Result<ErrorList, Error> {
        Ok(ErrorList::new())
    }

    fn validate_update(&self, _new: &Value, _old: &Value, _ctx: &Context) -> Result<ErrorList, Error> {
        Ok(ErrorList::new())
    }

    fn warnings(&self, _object: &Value) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    fn has_generation(&self) -> bool {
        self.0.has_generation()
    }

    fn allow_create_on_update(&self) -> bool {
        self.0.allow_create_on_update()
    }

    fn allow_unconditional_update(&self) -> bool {
        self.0.allow_unconditional_update()
    }

    fn orphans_by_default(&self) -> bool {
        self.0.orphans_by_default()
    }

    fn grace_period_seconds(&self, _object: &Value) -> Result<Option<i64>, Error> {
        Ok(None)
    }
}
