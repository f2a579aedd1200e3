//! Upper bounds on the size and number of values, for cost estimates. Where the schema sets none, the request size is
//! the bound.

use std::collections::BTreeSet;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;

use crate::json_schema;

/// The size limit of a request body.
const MAX_BYTES: u64 = 3 << 20;

/// Returns `maxItems` or `maxProperties`.
pub(crate) fn declared(schema: &JSONSchemaProps) -> Option<u64> {
    let bound = if schema.items.is_some() { schema.max_items } else { schema.max_properties };
    bound.map(|bound| u64::try_from(bound).unwrap_or(0))
}

/// Returns the maximum number of items, members or bytes.
pub(crate) fn size(schema: &JSONSchemaProps) -> u64 {
    let request_limit = MAX_BYTES - 2;
    let length = schema.max_length.map(|length| u64::try_from(length).unwrap_or(0));
    let longest = schema.enum_.iter().flatten().filter_map(|value| Some(value.0.as_str()?.len() as u64)).max();
    match (schema.type_.as_deref(), schema.format.as_deref(), json_schema::element(schema)) {
        (Some("array"), _, Some(of)) => declared(schema).unwrap_or_else(|| request_limit / (min_bytes(of) + 1)),
        (Some("object"), _, Some(of)) => declared(schema).unwrap_or_else(|| request_limit / (min_bytes(of) + 6)),
        (_, Some("date" | "date-time" | "duration"), _) => 0,
        (Some("string"), Some("byte"), _) => length.unwrap_or(request_limit),
        // A character can take four bytes.
        (Some("string"), ..) => length.map(|length| length.saturating_mul(4)).or(longest).unwrap_or(request_limit),
        _ => 0,
    }
}

/// Returns how many values of this schema fit in a request.
pub(crate) fn max_occurrences(schema: &JSONSchemaProps) -> u64 {
    MAX_BYTES / (min_bytes(schema) + 1)
}

fn min_bytes(schema: &JSONSchemaProps) -> u64 {
    let field = |name: &String| match schema.properties.as_ref().and_then(|fields| fields.get(name)) {
        Some(of) if of.default.is_some() => 0,
        // An embedded resource has fields that its schema need not name.
        of => name.len() as u64 + 4 + of.map_or(2, min_bytes),
    };
    let required: BTreeSet<&String> = schema.required.iter().flatten().collect();
    match (schema.type_.as_deref(), schema.format.as_deref()) {
        (Some("object"), _) => 2 + required.into_iter().map(field).sum::<u64>(),
        (Some("string"), Some("duration")) => 3,
        (Some("string"), Some("date")) => 12,
        (Some("string"), Some("date-time")) => 21,
        (Some("string" | "array"), _) => 2,
        (Some("boolean"), _) => 4,
        _ => 1,
    }
}
