//! Converts objects to the API versions of their field managers, where that needs a conversion webhook.
//!
//! Field management consists of pure functions, which cannot wait for a webhook. So each run records the first
//! conversion that it lacks. That one is fetched, and the run is repeated until none is missing.

use std::sync::Arc;

use api::{ApiError, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::webhook::WebhookTransport;
use parking_lot::Mutex;
use serde_json::Value;

use super::Writer;

/// An apply needs up to four conversions for each version that has managers, plus three.
const MAX_CONVERSIONS: usize = 32;

#[derive(Default)]
pub struct Conversions {
    /// Pairs of an object and its converted form.
    known: Mutex<Vec<(Value, Value)>>,
    missing: Mutex<Option<(Value, Arc<Kind>)>>,
}

impl Conversions {
    pub fn get(&self, object: &Value, to: &Arc<Kind>) -> Option<Value> {
        let (known, version) = (self.known.lock(), to.row.api_version());
        let found = known.iter().find(|(before, after)| after["apiVersion"] == version && before == object);
        if found.is_none() {
            self.missing.lock().get_or_insert_with(|| (object.clone(), to.clone()));
        }
        found.map(|(_, after)| after.clone())
    }
}

/// Repeats `work` until it has all the conversions that it needs, and returns its result.
pub async fn resolve<T>(api: &dyn WebhookTransport, writer: &Writer<'_>, work: impl Fn() -> T) -> Result<T, ApiError> {
    let Some(request) = writer.request else { return Ok(work()) };
    let Conversions { known, missing } = &request.conversions;
    known.lock().clear();
    missing.lock().take();
    for _ in 0..=MAX_CONVERSIONS {
        let outcome = work();
        let Some((object, to)) = missing.lock().take() else { return Ok(outcome) };
        let Some(converter) = &to.converter else { return Ok(outcome) };
        let mut sent = object.clone();
        // An object from which a manager's fields were removed may lack `metadata`.
        meta::metadata_mut(&mut sent);
        let converted = converter.convert(api, &to.row, &[sent]).await?.remove(0);
        known.lock().push((object, converted));
    }
    Err(ApiError::internal("the object's managedFields require too many conversions between API versions"))
}
