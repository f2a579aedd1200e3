//! The strategies of beta versions. They apply the defaults of v1, which has the same fields. The API server prepares
//! and validates an object after it has converted it to v1.

use schema::Schemas;
use serde_json::{Error, Value};

use super::Row;
use crate::strategy::{Decoded, Erased, Flags};

struct BetaStrategy {
    stable: &'static dyn Erased,
    stable_api_version: String,
    beta_api_version: String,
}

/// Wraps `rules`, the strategy of `stable`. Returns `None` if that kind does not exist in `version`.
pub(super) fn beta_strategy(stable: &Row, version: &str, rules: &'static dyn Erased) -> Option<&'static dyn Erased> {
    Schemas::builtin().kind(stable.group, version, stable.kind)?;
    let [stable_api_version, beta_api_version] =
        [stable.version, version].map(|version| format!("{}/{version}", stable.group));
    Some(Box::leak(Box::new(BetaStrategy { stable: rules, stable_api_version, beta_api_version })))
}

fn set_version(object: &mut Value, api_version: &str) {
    if let Some(field) = object.get_mut("apiVersion") {
        *field = api_version.into();
    }
}

impl Erased for BetaStrategy {
    fn flags(&self) -> Flags {
        Flags { independent_status: false, ..self.stable.flags() }
    }

    fn fill_defaults(&self, object: &mut Value, _: &mut Decoded) -> Result<(), Error> {
        set_version(object, &self.stable_api_version);
        let result = self.stable.default(object);
        set_version(object, &self.beta_api_version);
        result
    }
}
