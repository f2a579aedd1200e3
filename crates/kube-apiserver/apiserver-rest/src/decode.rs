//! Decodes a request body as an object of the kind that its path names.

use api::table::Resource;
use api::{ApiError, ErrorList, Path, field, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::http::accept::Encoding;
use apiserver_model::http::body::{self, replace_invalid_utf8};
use apiserver_model::http::yaml;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::validation::decode_error;
use apiserver_request::request::Request;
use bytes::Bytes;
use schema::{DecodeError, FieldValidation, Gvk, Schemas};
use serde_json::Value;
use skim::Skim;

/// Reads and decodes the request body, and checks its kind. Fills in a missing `apiVersion` or `kind`.
pub async fn object(
    request: &Request,
    schema: ObjectSchema<'_>,
    validation: FieldValidation,
) -> Result<Value, ApiError> {
    decode_and_audit(request, schema, &read_encoded_body(request).await?, validation)
}

/// Like [`object`], for a kind that has defaults.
pub(crate) async fn of_kind(request: &Request, kind: &Kind, validation: FieldValidation) -> Result<Value, ApiError> {
    let object = self::object(request, kind.object_schema(), validation).await?;
    audit_defaults(request, kind, &object);
    Ok(object)
}

/// Records the object with its defaults, as upstream does, if the audit level includes request bodies.
pub(crate) fn audit_defaults(request: &Request, kind: &Kind, object: &Value) {
    request.audit(|audit_context| {
        if !audit_context.records_request_body() {
            return;
        }
        let mut object = object.clone();
        if kind.strategy.default(&mut object).is_ok() {
            kind.row.set_type(&mut object);
            audit_context.record_decoded_object(&object);
        }
    });
}

/// Reads the body, from which [`from_body`] can decode the object again for a retry.
pub(crate) async fn read_encoded_body(request: &Request) -> Result<(Encoding, Bytes), ApiError> {
    Ok((body::encoding(&request.headers)?, request.read_unaudited().await?))
}

/// Decodes the body and records it in the audit event.
pub(crate) fn decode_and_audit(
    request: &Request,
    schema: ObjectSchema<'_>,
    sent: &(Encoding, Bytes),
    validation: FieldValidation,
) -> Result<Value, ApiError> {
    let decoded = from_body(request, schema, sent, validation);
    // Record the decoded object, because parsing the body again could yield a different one.
    request.audit(|audit_context| match &decoded {
        Ok(object) => audit_context.record_decoded_object(object),
        Err(_) => audit_context.record_raw_body(body::media_type(&request.headers), &sent.1),
    });
    decoded
}

pub(crate) fn from_body(
    request: &Request,
    schema: ObjectSchema<'_>,
    (encoding, bytes): &(Encoding, Bytes),
    validation: FieldValidation,
) -> Result<Value, ApiError> {
    match encoding {
        Encoding::Json => from_json(request, schema, &replace_invalid_utf8(bytes.clone()), validation),
        Encoding::Yaml => from_yaml(request, schema, bytes, validation),
        Encoding::Protobuf => from_protobuf(schema, bytes),
    }
}

/// Decodes protobuf. Unknown tags are fields newer than this server, and are skipped without field validation.
fn from_protobuf(schema: ObjectSchema<'_>, bytes: &[u8]) -> Result<Value, ApiError> {
    let row = schema.row;
    let undecodable = |error: protobuf::Error| unrecognized(row, bytes, &error.to_string());
    let unknown = protobuf::envelope(bytes).map_err(undecodable)?;
    schema::check_claim(unknown.api_version, unknown.kind, &schema.gvk())?;
    let node = schema.typed().ok_or_else(|| unrecognized(row, bytes, "protobuf is not supported for this kind"))?;
    let mut object = Value::Object(protobuf::decode(unknown.raw, node).map_err(undecodable)?);
    row.set_type(&mut object);
    Ok(object)
}

/// Returns the DeleteOptions in the request body, as JSON.
pub(crate) async fn delete_options(request: &Request) -> Result<Bytes, ApiError> {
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

/// Converts YAML to JSON. Also returns the message about duplicate keys, if there are any.
fn yaml_to_json(bytes: &[u8]) -> Result<(String, Option<String>), ApiError> {
    let (value, repeated) =
        yaml::read(bytes).map_err(|why| ApiError::bad_request(format!("error converting YAML to JSON: {why}")))?;
    Ok((value.to_string(), repeated))
}

fn from_yaml(
    request: &Request,
    schema: ObjectSchema<'_>,
    bytes: &[u8],
    validation: FieldValidation,
) -> Result<Value, ApiError> {
    let (json, repeated) = yaml_to_json(bytes)?;
    match (repeated, validation) {
        (Some(why), FieldValidation::Strict) => {
            let (_, unknown) = schema.decode_json(json.as_bytes(), FieldValidation::Warn)?;
            return Err(decode_error(
                schema.row,
                &format!("strict decoding error: {}", [vec![why], unknown].concat().join(", ")),
            ));
        }
        (Some(why), FieldValidation::Warn) => yaml::warnings(&why).for_each(|warning| request.warn(warning)),
        _ => {}
    }
    from_json(request, schema, json.as_bytes(), validation)
}

fn from_json(
    request: &Request,
    schema: ObjectSchema<'_>,
    bytes: &[u8],
    validation: FieldValidation,
) -> Result<Value, ApiError> {
    let (mut object, warnings) =
        schema.decode_json(bytes, validation).map_err(|error| to_api_error(schema.row, bytes, error))?;
    warnings.into_iter().for_each(|w| request.warn(w));
    // Restore `managedFields: []`, which clears the managers. As in upstream, it stays dropped for custom resources.
    let is_update = request.info.verb == "update" && request.info.subresource.is_empty();
    if is_update
        && schema.typed().is_some()
        && object["metadata"].get("managedFields").is_none()
        && has_empty_managed_fields(bytes)
    {
        meta::metadata_mut(&mut object).insert("managedFields".to_owned(), Value::Array(Vec::new()));
    }
    Ok(object)
}

/// Returns whether valid JSON has `metadata.managedFields: []`.
fn has_empty_managed_fields(object: &[u8]) -> bool {
    let list = find_json_member(object, "metadata").and_then(|metadata| find_json_member(metadata, "managedFields"));
    list.and_then(|list| list.strip_prefix(b"[")).is_some_and(|rest| rest.trim_ascii() == b"]")
}

fn find_json_member<'a>(object: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    let mut found = None;
    let scanned = <Skim>::new(object).members(|json, name| {
        let value = json.skip()?;
        if name == wanted.as_bytes() {
            found = Some(value);
        }
        Ok(())
    });
    scanned.ok().and(found)
}

/// The wrong `kind` in a custom resource is a validation error, not a bad request.
fn to_api_error(row: &Resource, bytes: &[u8], error: DecodeError) -> ApiError {
    match &error {
        DecodeError::Unfit { found, expected, .. } if row.custom.is_some() && found != expected => {
            let object: Value = serde_json::from_slice(bytes).unwrap_or_default();
            let cause = field::Error::invalid(&Path::new("kind"), found.as_str(), &format!("must be {expected}"));
            ApiError::invalid(&row.group, found, meta::name(&object), &ErrorList::from_iter([cause]))
        }
        _ => error.into(),
    }
}

fn unrecognized(row: &Resource, bytes: &[u8], error: &str) -> ApiError {
    schema::unrecognized(bytes, &Gvk::new(&row.group, &row.version, &row.kind), error.to_owned()).into()
}
