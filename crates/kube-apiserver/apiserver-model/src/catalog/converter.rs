//! Converts custom resources between versions with the conversion webhook of their CRD.
//!
//! One ConversionReview carries several objects. In their metadata, the webhook may change only labels and annotations.

use std::time::Duration;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use api::table::Resource;
use api::{ApiError, meta, objectmeta};
use futures::future::BoxFuture;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::Deserialize;
use serde_json::Value;

use crate::webhook::{Endpoint, Users, WebhookTransport};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The size up to which objects are batched. The converted objects may be larger, and must fit into one response.
const MAX_REVIEW_BYTES: usize = 1 << 20;

pub struct Converter {
    endpoint: Endpoint,
    /// The ConversionReview version that both sides support.
    review_version: String,
}

impl Converter {
    /// Returns `None` if the CRD has no conversion webhook, and an error if its configuration is invalid.
    pub fn of(definition: &CustomResourceDefinition) -> Result<Option<Self>, String> {
        let conversion = definition.spec.conversion.as_ref().filter(|conversion| conversion.strategy == "Webhook");
        let Some(webhook) = conversion.map(|conversion| conversion.webhook.as_ref()) else { return Ok(None) };
        let webhook = webhook.ok_or("spec.conversion.webhook is not set")?;
        let known = webhook.conversion_review_versions.iter().find(|version| matches!(&***version, "v1" | "v1beta1"));
        let review_version = known.ok_or("conversionReviewVersions lists no supported version")?;
        let config = serde_json::to_value(&webhook.client_config).map_err(|error| error.to_string())?;
        let endpoint = Endpoint::new(&config).map_err(|error| error.to_string())?;
        Ok(Some(Self { endpoint, review_version: format!("apiextensions.k8s.io/{review_version}") }))
    }

    /// Converts objects to the version of `row`. There must be at least one, and all must be of its kind in other
    /// versions.
    pub fn convert<'a>(
        &'a self,
        api: &'a dyn WebhookTransport,
        row: &'a Resource,
        objects: &'a [Value],
    ) -> BoxFuture<'a, Result<Vec<Value>, ApiError>> {
        Box::pin(async move {
            let mut converted = Vec::with_capacity(objects.len());
            while converted.len() < objects.len() {
                let left = &objects[converted.len()..];
                let texts = encode_batch(left);
                let sent = &left[..texts.len()];
                converted.extend(
                    self.call_webhook(api, row, sent, &texts)
                        .await
                        .map_err(|failure| failure.into_api_error(&sent[0]))?,
                );
            }
            Ok(converted)
        })
    }

    async fn call_webhook(
        &self,
        api: &dyn WebhookTransport,
        row: &Resource,
        sent: &[Value],
        texts: &[String],
    ) -> Result<Vec<Value>, Failure> {
        let uid = uuid::Uuid::new_v4().to_string();
        let (review_version, wanted, objects) = (&self.review_version, row.api_version(), texts.join(","));
        let review = format!(
            r#"{{"kind":"ConversionReview","apiVersion":"{review_version}","request":{{"uid":"{uid}","desiredAPIVersion":"{wanted}","objects":[{objects}]}}}}"#
        );
        let body = self.endpoint.post(api, &Users::default(), review.into_bytes(), TIMEOUT, None).await;
        let body = body.map_err(|error| Failure::Failed(error.to_string()))?;
        let converted = decode_response(&body, review_version, &uid).map_err(Failure::Failed)?;
        if converted.len() != sent.len() {
            return Err(Failure::Returned(format!("{} objects, expected {}", converted.len(), sent.len())));
        }
        let settled = sent.iter().zip(converted).enumerate().map(|(at, (before, after))| {
            let invalid = |why| Failure::Returned(format!("invalid converted object at index {at}: {why}"));
            restore_metadata(before, after, &wanted).map_err(invalid)
        });
        settled.collect()
    }
}

/// A failed conversion, with upstream's message.
enum Failure {
    Failed(String),
    Returned(String),
}

impl Failure {
    fn into_api_error(self, object: &Value) -> ApiError {
        let text = |field: &str| object[field].as_str().unwrap_or_default();
        let what = format!("conversion webhook for {}, Kind={}", text("apiVersion"), text("kind"));
        let message = match self {
            Self::Failed(why) => format!("{what} failed: {why}"),
            Self::Returned(what_else) => format!("{what} returned {what_else}"),
        };
        ApiError::new(500, "", message)
    }
}

/// Encodes as many leading objects as fit into one review, and at least one.
fn encode_batch(objects: &[Value]) -> Vec<String> {
    let mut size = 0;
    let fits = |text: &String| {
        let first = size == 0;
        size += text.len();
        first || size <= MAX_REVIEW_BYTES
    };
    objects.iter().map(Value::to_string).take_while(fits).collect()
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Review {
    api_version: String,
    kind: String,
    response: Option<Response>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Response {
    uid: String,
    converted_objects: Option<Vec<Value>>,
    result: Status,
}

/// Validates the response to the request `uid`, and returns its objects.
fn decode_response(body: &[u8], review_version: &str, uid: &str) -> Result<Vec<Value>, String> {
    let review: Review = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    if (&*review.api_version, &*review.kind) != (review_version, "ConversionReview") {
        let Review { api_version, kind, .. } = review;
        return Err(format!(
            "expected webhook response of {review_version}, Kind=ConversionReview, got {api_version}, Kind={kind}"
        ));
    }
    let response = review.response.ok_or("no response provided")?;
    // v1beta1 does not require the UID in the response.
    if !review_version.ends_with("beta1") && response.uid != uid {
        return Err(format!("expected response.uid={uid:?}, got {:?}", response.uid));
    }
    let status = response.result.status.unwrap_or_default();
    if status != "Success" {
        let said = response.result.message.filter(|message| !message.is_empty());
        return Err(said.unwrap_or_else(|| format!("response.result.status was '{status}', not 'Success'")));
    }
    Ok(response.converted_objects.unwrap_or_default())
}

/// Checks that the converted object is still the same object, and restores its metadata.
fn restore_metadata(before: &Value, mut after: Value, wanted: &str) -> Result<Value, String> {
    for (field, wanted) in [("apiVersion", wanted), ("kind", before["kind"].as_str().unwrap_or_default())] {
        let found = after[field].as_str().unwrap_or_default();
        if found != wanted {
            return Err(format!("invalid {field} (expected {wanted}, received {found})"));
        }
    }
    if !after["metadata"].is_object() {
        return Err("missing metadata in converted object".to_owned());
    }
    for (what, of) in [("name", meta::name as fn(&Value) -> &str), ("namespace", meta::namespace), ("UID", meta::uid)] {
        if of(before) != of(&after) {
            return Err(format!("metadata must have the same {what}: {} != {}", of(before), of(&after)));
        }
    }
    let mut metadata = before["metadata"].clone();
    for field in ["labels", "annotations"] {
        metadata[field] = match after["metadata"].get(field).filter(|given| !given.is_null()) {
            Some(same) if *same == metadata[field] => continue,
            Some(given) => validate_string_map(field, given).map(|()| given.clone())?,
            None => Value::Null,
        };
    }
    metadata.as_object_mut().into_iter().for_each(|members| members.retain(|_, member| !member.is_null()));
    after["metadata"] = metadata;
    Ok(after)
}

/// Validates labels or annotations that the webhook has changed. No later step validates them.
fn validate_string_map(field: &str, given: &Value) -> Result<(), String> {
    let pairs =
        serde::Deserialize::deserialize(given).map_err(|_| format!("metadata.{field} must map strings to strings"))?;
    let validate = if field == "labels" { objectmeta::validate_labels } else { objectmeta::validate_annotations };
    let errors = validate(&pairs, &api::Path::new("metadata").child(field));
    if errors.is_empty() { Ok(()) } else { Err(errors.to_string()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn answers() {
        let check = |review_version: &str, response: Value, expected: Result<usize, &str>| {
            let body =
                json!({"apiVersion": review_version, "kind": "ConversionReview", "response": response}).to_string();
            let found = decode_response(body.as_bytes(), review_version, "u").map(|objects| objects.len());
            assert_eq!(found, expected.map_err(str::to_owned), "{body}");
        };
        let (v1, beta) = ("apiextensions.k8s.io/v1", "apiextensions.k8s.io/v1beta1");
        let good = json!({"status": "Success"});
        check(v1, json!({"uid": "u", "result": good, "convertedObjects": [{}, {}]}), Ok(2));
        check(beta, json!({"result": good, "convertedObjects": [{}]}), Ok(1));
        check(v1, json!({"uid": "v", "result": good}), Err(r#"expected response.uid="u", got "v""#));
        check(v1, json!({"uid": "u", "result": {"status": "Failure", "message": "no"}}), Err("no"));
        check(v1, json!({"uid": "u"}), Err("response.result.status was '', not 'Success'"));
        check(v1, Value::Null, Err("no response provided"));
        let other = decode_response(br#"{"kind":"Pod","apiVersion":"v1"}"#, v1, "u");
        let why = "expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got v1, Kind=Pod";
        assert_eq!(other, Err(why.to_owned()));
    }

    #[test]
    fn a_webhook_may_change_only_labels_and_annotations() {
        let object = |version: &str, metadata: Value| json!({"apiVersion": version, "kind": "A", "metadata": metadata});
        let before = object("g/v1", json!({"name": "a", "uid": "1", "resourceVersion": "7", "labels": {"x": "y"}}));
        let check = |after: Value, expected: Result<Value, &str>| {
            let settled = restore_metadata(&before, after, "g/v2").map(|object| object["metadata"].clone());
            assert_eq!(settled, expected.map_err(str::to_owned));
        };
        let new = json!({"name": "a", "uid": "1", "generation": 3, "annotations": {"b": "c"}});
        let left = json!({"name": "a", "uid": "1", "resourceVersion": "7", "annotations": {"b": "c"}});
        check(object("g/v2", new), Ok(left));
        check(object("g/v1", json!({})), Err("invalid apiVersion (expected g/v2, received g/v1)"));
        check(object("g/v2", Value::Null), Err("missing metadata in converted object"));
        check(object("g/v2", json!({"name": "b"})), Err("metadata must have the same name: a != b"));
        let bad = json!({"name": "a", "uid": "1", "labels": {"a": 1}});
        check(object("g/v2", bad), Err("metadata.labels must map strings to strings"));
    }

    #[test]
    fn large_objects_are_sent_in_separate_reviews() {
        let objects = [600 << 10, 300 << 10, 300 << 10, 2 << 20, 1].map(|size| Value::from("x".repeat(size)));
        assert_eq!([0, 2, 3, 4].map(|at| encode_batch(&objects[at..]).len()), [2, 1, 1, 1]);
    }

    #[test]
    fn labels_that_a_webhook_gives_are_valid() {
        let object = |key: &str| json!({"apiVersion": "a/v1", "kind": "A", "metadata": {"labels": {key: "b"}}});
        assert!(restore_metadata(&object("a"), object("b"), "a/v1").is_ok());
        assert!(
            restore_metadata(&object("a"), object("a b"), "a/v1")
                .is_err_and(|why| why.starts_with("metadata.labels: Invalid"))
        );
    }
}
