//! A request's body as an object of the kind that its path names.

use std::borrow::Cow;
use std::fmt::Display;

use api::ApiError;
use api::meta;
use api::table::Resource;
use bytes::Bytes;
use schema::{FieldValidation, Gvk, Schemas};
use serde_json::Value;

use super::yaml;
use crate::form::Form;
use crate::http::body::{self, Encoding};
use crate::http::request::Request;

/// Reads, decodes and checks the kind; `apiVersion` and `kind` are filled in when absent.
pub async fn object(request: &Request, form: Form<'_>, validation: FieldValidation) -> Result<Value, ApiError> {
    let encoding = body::encoding(&request.headers)?;
    let bytes = request.read_unaudited().await?;
    let decoded = match encoding {
        Encoding::Json => from_json(request, form, &as_text(bytes.clone()), validation),
        Encoding::Yaml => from_yaml(request, form, &bytes, validation),
        Encoding::Protobuf => from_protobuf(form, &bytes),
    };
    // A second reading might come to another object.
    request.audit(|trail| match &decoded {
        Ok(object) => trail.decoded(object),
        Err(_) => trail.received(body::media_type(&request.headers), &bytes),
    });
    decoded
}

/// Protobuf knows no unknown fields: what the table has no tag for is newer than this server, and skipped.
fn from_protobuf(form: Form<'_>, bytes: &[u8]) -> Result<Value, ApiError> {
    let row = form.row;
    let undecodable = |error: protobuf::Error| unrecognized(row, bytes, &error.to_string());
    let unknown = protobuf::envelope(bytes).map_err(undecodable)?;
    schema::check_claim(unknown.api_version, unknown.kind, &form.gvk())?;
    let node = form.typed().ok_or_else(|| unrecognized(row, bytes, "protobuf is not supported for this kind"))?;
    let mut object = Value::Object(protobuf::decode(unknown.raw, node).map_err(undecodable)?);
    meta::set_type(&mut object, row);
    Ok(object)
}

/// The options in the body of a delete, as JSON.
pub async fn delete_options(request: &Request) -> Result<Bytes, ApiError> {
    let bytes = request.read_body().await?;
    if bytes.is_empty() {
        return Ok(bytes);
    }
    match body::encoding(&request.headers)? {
        Encoding::Json => Ok(bytes),
        Encoding::Yaml => Ok(yaml_to_json(&bytes)?.0.into()),
        Encoding::Protobuf => {
            let undecodable = |e: protobuf::Error| ApiError::bad_request(e.to_string());
            let unknown = protobuf::envelope(&bytes).map_err(undecodable)?;
            let node = Schemas::builtin().kind("", "v1", "DeleteOptions").ok_or_else(ApiError::no_such_path)?;
            let mut options = Value::Object(protobuf::decode(unknown.raw, node).map_err(undecodable)?);
            options["kind"] = unknown.kind.into();
            Ok(serde_json::to_vec(&options).map_err(ApiError::internal)?.into())
        }
    }
}

/// JSON as Go reads it: what is no UTF-8, such as a message that was cut in a character, is replaced.
pub fn as_text(bytes: Bytes) -> Bytes {
    let text = std::str::from_utf8(&bytes).map_or_else(|_| String::from_utf8_lossy(&bytes), Cow::from);
    match without_lone_surrogates(text) {
        Cow::Borrowed(_) => bytes,
        Cow::Owned(text) => text.into(),
    }
}

/// JavaScript and Python write half a pair as an escape, when a text was cut there.
fn without_lone_surrogates(mut json: Cow<'_, str>) -> Cow<'_, str> {
    const ESCAPE: usize = "\\u0000".len();
    let unit = |json: &str, at: usize| u16::from_str_radix(json.get(at..at + ESCAPE)?.strip_prefix("\\u")?, 16).ok();
    let mut at = 0;
    while let Some(found) = json.get(at..).and_then(|rest| rest.find('\\')) {
        at += found;
        match (unit(&json, at), unit(&json, at + ESCAPE)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => at += ESCAPE,
            (Some(0xd800..0xe000), _) => json.to_mut().replace_range(at..at + ESCAPE, "\\ufffd"),
            _ => {}
        }
        at += 2;
    }
    json
}

/// With what is to be said of a repeated key.
fn yaml_to_json(bytes: &[u8]) -> Result<(String, Option<String>), ApiError> {
    let (value, repeated) =
        yaml::read(bytes).map_err(|why| ApiError::bad_request(format!("error converting YAML to JSON: {why}")))?;
    Ok((value.to_string(), repeated))
}

fn from_yaml(request: &Request, form: Form<'_>, bytes: &[u8], validation: FieldValidation) -> Result<Value, ApiError> {
    let (json, repeated) = yaml_to_json(bytes)?;
    match (repeated, validation) {
        (Some(why), FieldValidation::Strict) => return Err(misfit(form.row, &format!("strict decoding error: {why}"))),
        (Some(why), FieldValidation::Warn) => request.warn(yaml::warning(&why)),
        _ => {}
    }
    from_json(request, form, json.as_bytes(), validation)
}

fn from_json(request: &Request, form: Form<'_>, bytes: &[u8], validation: FieldValidation) -> Result<Value, ApiError> {
    let (object, warnings) = form.decode_json(bytes, validation)?;
    warnings.into_iter().for_each(|w| request.warn(w));
    Ok(object)
}

fn unrecognized(row: &Resource, bytes: &[u8], error: &str) -> ApiError {
    schema::unrecognized(bytes, &Gvk::new(&row.group, &row.version, &row.kind), error.to_owned()).into()
}

/// A value that does not fit its kind's type.
pub fn misfit(row: &Resource, error: &impl Display) -> ApiError {
    let (kind, version) = (&row.kind, &row.version);
    ApiError::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
}
