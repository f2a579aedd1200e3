//! Keeps writes small while they wait for the store.
//!
//! A decoded pod takes many times its JSON size. Freed before the wait, that memory is still in the CPU cache
//! when the next request reuses it.

use api::ApiError;
use parking_lot::Mutex;
use serde_json::Value;

/// Frees everything but the object's identity.
pub(crate) fn keep_identity(object: &mut Value) {
    if let Some(members) = object.as_object_mut() {
        members.retain(|name, _| name == "metadata");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| matches!(name.as_str(), "name" | "namespace" | "uid"));
    }
}

/// An object that each attempt of a write consumes. Retries are rare, so they decode it from JSON.
pub(crate) struct Retryable {
    first: Mutex<Option<Value>>,
    json: Vec<u8>,
}

impl Retryable {
    pub(crate) fn new(object: Value) -> Result<Self, ApiError> {
        let mut json = Vec::with_capacity(4096);
        serde_json::to_writer(&mut json, &object).map_err(ApiError::internal)?;
        Ok(Self { first: Mutex::new(Some(object)), json })
    }

    pub(crate) fn take(&self) -> Result<Value, ApiError> {
        let first = self.first.lock().take();
        // Only an object that is nested too deeply fails to decode.
        first.map_or_else(|| serde_json::from_slice(&self.json).map_err(|e| ApiError::bad_request(e.to_string())), Ok)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_attempt_gets_the_same_object() -> Result<(), ApiError> {
        let numbers = json!([i64::MIN, u64::MAX, 1.0, 0.1 + 0.2, 1.234_567_890_123_456_7e-200, 51.248_178_375_505_404]);
        let object = json!({"metadata": {"resourceVersion": "7", "labels": null}, "spec": numbers});
        let retryable = Retryable::new(object.clone())?;
        for _ in 0..3 {
            assert_eq!(retryable.take()?, object);
        }
        Ok(())
    }
}
