//! TokenReview and SelfSubjectReview.

use api::ApiError;
use http::StatusCode;
use serde_json::{Value, json};

use super::User;
use super::service_account::Error;
use crate::admission::{Operation, dynamic};
use crate::http::reply::Reply;
use crate::rest::options::WriteOptions;
use crate::rest::{Call, decode, present};

pub async fn token(call: &Call<'_>) -> Result<Reply, ApiError> {
    let mut review = review(call).await?;
    let token = review["spec"]["token"].as_str().unwrap_or_default().to_owned();
    if token.is_empty() {
        return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences: Vec<String> = strings(&review["spec"]["audiences"]);
    review["status"] = match call.api.authenticator.token(&token, &audiences).await {
        Ok(found) => {
            json!({"authenticated": true, "user": user_info(&found.user.authenticated()), "audiences": found.audiences})
        }
        Err(Error::Foreign) => json!({"user": {}, "error": "invalid bearer token"}),
        Err(error) => json!({"user": {}, "error": format!("[invalid bearer token, {error}]")}),
    };
    created(call, review)
}

pub async fn myself(call: &Call<'_>) -> Result<Reply, ApiError> {
    let mut review = review(call).await?;
    review["metadata"] = json!({"creationTimestamp": api::meta::format_time(call.request.now)});
    review["status"] = json!({"userInfo": user_info(&call.request.user)});
    created(call, review)
}

/// The review as webhooks leave it.
pub async fn review(call: &Call<'_>) -> Result<Value, ApiError> {
    let Call { kind, request, .. } = call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let review = decode::object(request, kind.form(), options.field_validation).await?;
    registry::check_size(&review).map_err(|e| decode::misfit(&kind.row, &e))?;
    dynamic::ask(call, Operation::Create, review, options.dry_run).await
}

/// The review with its answer.
pub fn created(call: &Call<'_>, mut review: Value) -> Result<Reply, ApiError> {
    if review["metadata"].is_null() {
        review["metadata"] = json!({"creationTimestamp": null});
    }
    let bytes = serde_json::to_vec(&review).map_err(ApiError::internal)?;
    present::object(call, StatusCode::CREATED, bytes.into())
}

pub fn user_info(user: &User) -> Value {
    let mut info = json!({"username": user.name, "groups": user.groups});
    if !user.uid.is_empty() {
        info["uid"] = user.uid.as_str().into();
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}

pub fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}
