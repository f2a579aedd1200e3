//! TokenReview and SelfSubjectReview.

pub mod access;

use api::ApiError;
use apiserver_admission::dynamic;
use apiserver_admission::operation::Operation;
use apiserver_auth::authn::service_account::Error;
use apiserver_model::http::reply::Reply;
use apiserver_model::object::strings;
use apiserver_model::options::WriteOptions;
use apiserver_model::user::user_info;
use apiserver_model::validation;
use http::StatusCode;
use serde_json::{Value, json};

use crate::call::Call;
use crate::write::managed_fields;
use crate::{decode, response};

pub async fn token_review(call: &Call<'_>) -> Result<Reply, ApiError> {
    let mut review = decode_and_admit(call).await?;
    let token = review["spec"]["token"].as_str().unwrap_or_default().to_owned();
    if token.is_empty() {
        return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences: Vec<String> = strings(&review["spec"]["audiences"]);
    review["status"] = match call.api.authenticator().authenticate_token(&token, &audiences).await {
        Ok(found) => {
            json!({"authenticated": true, "user": user_info(&found.user.authenticated()), "audiences": found.audiences})
        }
        Err(Error::Foreign) => json!({"user": {}, "error": "invalid bearer token"}),
        Err(error) => json!({"user": {}, "error": format!("[invalid bearer token, {error}]")}),
    };
    created_reply(call, review)
}

pub(crate) async fn self_subject_review(call: &Call<'_>) -> Result<Reply, ApiError> {
    let mut review = decode_and_admit(call).await?;
    review["metadata"] = json!({"creationTimestamp": api::meta::format_time(call.request.now)});
    review["status"] = json!({"userInfo": user_info(&call.request.user)});
    created_reply(call, review)
}

/// Decodes the review, and returns it after admission webhooks have run.
pub async fn decode_and_admit(call: &Call<'_>) -> Result<Value, ApiError> {
    let Call { kind, request, .. } = call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let mut review = decode::object(request, kind.object_schema(), options.field_validation).await?;
    registry::check_size(&review).map_err(|e| validation::decode_error(&kind.row, &e))?;
    managed_fields::track_transient(&call.transient(), kind.object_schema(), &mut review).await?;
    let mut review = dynamic::admit_transient(&call.transient(), Operation::Create, review, options.dry_run).await?;
    // Only admission sees `managedFields`. Unlike upstream, responses to reviews and TokenRequests have none.
    if let Some(metadata) = review.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    Ok(review)
}

pub fn created_reply(call: &Call<'_>, mut review: Value) -> Result<Reply, ApiError> {
    if review["metadata"].is_null() {
        review["metadata"] = json!({"creationTimestamp": null});
    }
    let bytes = serde_json::to_vec(&review).map_err(ApiError::internal)?;
    response::object_reply(call, StatusCode::CREATED, bytes.into())
}
