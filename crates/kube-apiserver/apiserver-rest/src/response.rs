//! Builds responses in the form that the client requested: whole objects, a Table, or metadata only.

use api::table::{Column, Resource, Verbs};
use api::{ApiError, meta};
use apiserver_model::http::accept::{Encoding, Shape};
use apiserver_model::http::reply::{JSON, Payload, Reply};
use apiserver_request::request::Request;
use bytes::Bytes;
use http::StatusCode;
use jiff::Timestamp;
use schema::Node;
use serde::Serialize;
use serde_json::{Value, json};

use crate::call::Call;

pub fn object_reply(call: &Call<'_>, code: StatusCode, bytes: Bytes) -> Result<Reply, ApiError> {
    let request = call.request;
    if request.accept.shape == Shape::Object {
        let Some(node) = protobuf_schema(call) else { return Ok(Reply::bytes(code, bytes)) };
        return Ok(protobuf_reply(call, code, &protobuf::encode(&bytes, node).map_err(ApiError::internal)?));
    }
    let value: Value = serde_json::from_slice(&bytes).map_err(ApiError::internal)?;
    Ok(Reply::json(code, &shaped(&call.kind.row, request, value)?))
}

/// Returns the kind's protobuf schema, if the client requests whole objects in protobuf.
pub(crate) fn protobuf_schema<'a>(call: &Call<'a>) -> Option<&'a Node> {
    let accept = call.request.accept;
    call.kind.message.as_ref().filter(|_| (accept.shape, accept.encoding) == (Shape::Object, Encoding::Protobuf))
}

pub fn protobuf_reply(call: &Call<'_>, code: StatusCode, message: &[u8]) -> Reply {
    let wrapped = protobuf::wrap_in_envelope(&call.kind.row.api_version(), &call.kind.row.kind, message);
    Reply::new(code, protobuf::MEDIA_TYPE, Payload::Bytes(wrapped.into()))
}

/// Converts one object to a one-row Table or to its metadata, as the request specifies.
pub(crate) fn shaped(row: &Resource, request: &Request, value: Value) -> Result<Value, ApiError> {
    Ok(match request.accept.shape {
        Shape::Object => value,
        Shape::Metadata(api_version) => partial(&value, api_version),
        Shape::MetadataList(_) => return Err(not_a_list_error(row)),
        // Create-only kinds, such as access reviews and TokenRequests, have no Table form.
        Shape::Table(_) if row.verbs == Verbs::Create => return Err(ApiError::unsupported_representation(&[JSON])),
        Shape::Table(api_version) => {
            let version = meta::resource_version(&value).to_owned();
            let include = IncludeObject::parse(request)?;
            let rows = [self::table_row(row, &value, request.now, include, api_version)];
            json!(Table::new(row, api_version, json!({"resourceVersion": version}), rows))
        }
    })
}

fn not_a_list_error(row: &Resource) -> ApiError {
    wrong_shape_error("PartialObjectMetadataList", "not a list", row, &row.kind)
}

pub(crate) fn not_an_object_error(row: &Resource) -> ApiError {
    wrong_shape_error("PartialObjectMetadata", "a list", row, &row.list_kind())
}

fn wrong_shape_error(asked: &str, found: &str, row: &Resource, kind: &str) -> ApiError {
    let package = row.group.split('.').next().filter(|group| !group.is_empty()).unwrap_or("core");
    let message = format!("you requested {asked}, but the requested object is {found} (*{package}.{kind})");
    ApiError::new(406, "NotAcceptable", message)
}

/// The `includeObject` option: how much of each object a Table row contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    Metadata,
    Object,
}

impl IncludeObject {
    pub fn parse(request: &Request) -> Result<Self, ApiError> {
        match request.query.get("includeObject").unwrap_or_default() {
            "" | "Metadata" => Ok(Self::Metadata),
            "None" => Ok(Self::None),
            "Object" => Ok(Self::Object),
            other => Err(ApiError::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', \
                 'Object', 'None', or empty"
            ))),
        }
    }
}

pub fn partial(object: &Value, api_version: &str) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": api_version, "metadata": object["metadata"]})
}

pub fn table_row(row: &Resource, object: &Value, now: Timestamp, include: IncludeObject, api_version: &str) -> Value {
    // Unlike upstream, a row always has exactly one cell per column.
    let mut out = json!({"cells": row.table_line(object).values_at(now)});
    out["object"] = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial(object, api_version),
        IncludeObject::Object => object.clone(),
    };
    out
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Table<R> {
    kind: &'static str,
    api_version: &'static str,
    metadata: Value,
    column_definitions: Vec<Value>,
    rows: R,
}

impl<R: Serialize> Table<R> {
    pub fn new(row: &Resource, api_version: &'static str, metadata: Value, rows: R) -> Self {
        Self { kind: "Table", api_version, metadata, column_definitions: columns(&row.columns()), rows }
    }
}

fn columns(columns: &[Column]) -> Vec<Value> {
    let one = |c: &Column| {
        json!({
            "name": c.name, "type": c.kind, "format": c.format, "description": c.description, "priority": c.priority,
        })
    };
    columns.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;

    use super::*;

    #[test]
    fn a_row_without_its_object_says_null() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "configmaps").expect("built in");
        let object = json!({"metadata": {"name": "a"}});
        let got = table_row(&kind.row, &object, Timestamp::UNIX_EPOCH, IncludeObject::None, "meta.k8s.io/v1");
        assert_eq!(got.get("object"), Some(&Value::Null));
    }
}
