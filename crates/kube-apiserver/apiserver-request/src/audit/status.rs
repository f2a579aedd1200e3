//! The `responseStatus` of an audit event.

use api::ApiError;
use apiserver_model::http::reply::{Payload, Reply};
use serde_json::{Value, json};

/// The most causes of one error that are recorded.
const MAX_CAUSES: usize = 100;
/// The most characters of each string in `details`.
const MAX_DETAIL: usize = 1024;
/// A response longer than this is assumed to be an object rather than a Status that reports success.
const MAX_SUCCESS_BYTES: usize = 1024;

/// Returns the status of a failed request, with at most `limit` characters of its message.
///
/// Unless `may_quote` is set, messages that could quote the object are left out.
pub(super) fn error_status(error: &ApiError, may_quote: bool, limit: usize) -> Value {
    let (given, has_messages) = (error.status(), may_quote || error.loggable_message().is_some());
    let mut status = json!({"metadata": {}, "status": "Failure", "code": given.code});
    if let Some(reason) = &given.reason {
        status["reason"] = reason.as_str().into();
    }
    if let Some(message) = given.message.as_ref().filter(|_| has_messages) {
        status["message"] = message.chars().take(limit).collect::<String>().into();
    }
    if let Some(mut details) = given.details.clone() {
        if let Some(causes) = &mut details.causes {
            causes.truncate(MAX_CAUSES);
            causes.iter_mut().filter(|_| !has_messages).for_each(|cause| cause.message = None);
        }
        status["details"] = json!(details);
        truncate_strings(&mut status["details"], limit.min(MAX_DETAIL));
    }
    status
}

/// Returns the status of a successful request. Deletes, evictions and bindings respond with a Status of their own.
pub(super) fn success_status(reply: &Reply, verb: &str) -> Value {
    let mut status = json!({"metadata": {}, "code": reply.code.as_u16()});
    if let ("create" | "delete", Payload::Bytes(body)) = (verb, &reply.payload)
        && body.len() <= MAX_SUCCESS_BYTES
        && let Ok(sent) = serde_json::from_slice::<Value>(body)
        && sent["kind"] == "Status"
        && sent["apiVersion"] == "v1"
    {
        ["status", "details"].into_iter().for_each(|field| api::meta::copy_field(&mut status, &sent, field));
    }
    status
}

/// Cuts every string in a value to `limit` characters.
pub(super) fn truncate_strings(value: &mut Value, limit: usize) {
    match value {
        Value::String(text) => *text = text.chars().take(limit).collect(),
        Value::Array(items) => items.iter_mut().for_each(|item| truncate_strings(item, limit)),
        Value::Object(fields) => fields.values_mut().for_each(|field| truncate_strings(field, limit)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use api::ErrorList;
    use api::field::{Error, Path};

    use super::*;

    #[test]
    fn an_error_keeps_its_causes_but_need_not_quote_the_object() {
        let errors = ErrorList::from_iter([Error::invalid(&Path::new("data"), "sesame", "is wrong")]);
        let error = ApiError::invalid("", "Secret", "s", &errors);
        let (whole, discreet) = (error_status(&error, true, 512), error_status(&error, false, 512));
        assert_eq!((&whole["message"], &whole["details"]), (&json!(error.to_string()), &json!(error.status().details)));
        assert_eq!(discreet["details"]["causes"], json!([{"field": "data", "reason": "FieldValueInvalid"}]));
        assert!(!discreet.to_string().contains("sesame"), "{discreet}");
        assert_eq!(error_status(&error, true, 3)["details"]["causes"][0]["field"], "dat");
    }
}
