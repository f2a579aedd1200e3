//! EventRateLimit: limits Events per second for the server, or per namespace, user, or source and object. Each API
//! server counts separately.

use std::time::Instant;

use api::{ApiError, meta};
use serde_json::Value;

use crate::config::event_limits::Type;
use crate::operation::Operation;
use crate::plugin::Attributes;

/// Maximum length of each part of a rate limit key, because clients choose those values.
const MAX_KEY_PART_LENGTH: usize = 253;

pub async fn validate(a: &Attributes<'_>, event: &Value) -> Result<(), ApiError> {
    let is_event = a.kind.is("", "events") || a.kind.is("events.k8s.io", "events");
    if !is_event || a.operation == Operation::Delete || a.writer.dry_run {
        return Ok(());
    }
    // Every limit counts the Event, even after one has rejected it.
    let mut verdict = Ok(());
    for limit in &a.flags.settings.event_limits {
        let key = match limit.r#type {
            Type::Server => String::new(),
            Type::Namespace => meta::namespace(event).to_owned(),
            Type::User => a.writer.user.name.clone(),
            Type::SourceAndObject => {
                let object = ["kind", "namespace", "name", "uid"].map(|field| &event["involvedObject"][field]);
                let source = ["component", "host"].map(|field| &event["source"][field]);
                source
                    .into_iter()
                    .chain(object)
                    .filter_map(Value::as_str)
                    .flat_map(|part| part.chars().take(MAX_KEY_PART_LENGTH))
                    .collect()
            }
        };
        if !limit.try_take_token(&key, Instant::now()) {
            let why = format!("limit reached on type {:?} for key {key}", limit.r#type);
            verdict = verdict.and(Err(ApiError::new(429, "TooManyRequests", why)));
        }
    }
    verdict
}
