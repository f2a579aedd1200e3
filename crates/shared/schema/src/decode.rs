//! Decodes request bodies by their schema. Unknown fields are pruned and reported, duplicate fields are reported, and
//! type mismatches are rejected with Go's error messages. Quantities and times become canonical, and nulls are dropped
//! as in Go. Field names are case-sensitive.

mod duplicates;
mod go;
mod scalar;
mod syntax;
mod walk;

use api::ApiError;
use serde::Deserializer;
use serde::de::DeserializeSeed;
use serde_json::Value;

use crate::builtin::Schemas;
use crate::node::{Gvk, Node};
pub use duplicates::duplicate_fields;
pub(crate) use go::kind_of;
pub use syntax::error as syntax_error;
use walk::{State, ValueDecoder};

const DELETE_OPTIONS: &str = "DeleteOptions";

/// The `fieldValidation` query parameter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

impl FieldValidation {
    /// Returns `None` for an unknown value. The empty string selects the default.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Warn" => Some(Self::Warn),
            "Ignore" => Some(Self::Ignore),
            "Strict" => Some(Self::Strict),
            _ => None,
        }
    }
}

/// The reason why a body is rejected. `Display` gives the whole message of the BadRequest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The body declares a kind, but it is the wrong one or the content is invalid.
    #[error("{found} in version {version:?} cannot be handled as a {expected}: {cause}")]
    Unfit { found: String, version: String, expected: String, cause: String },
    /// The body's kind cannot be determined.
    #[error("the object provided is unrecognized (must be of type {expected}): {cause} ({summary})")]
    Unrecognized { expected: String, cause: String, summary: String },
    #[error("the API version in the data ({found}) does not match the expected API version ({expected})")]
    Version { found: String, expected: String },
}

impl DecodeError {
    /// Returns the error without the kind, as used when a patch is rejected.
    pub fn cause(&self) -> String {
        match self {
            Self::Unfit { cause, .. } | Self::Unrecognized { cause, .. } => cause.clone(),
            Self::Version { .. } => self.to_string(),
        }
    }
}

impl From<DecodeError> for ApiError {
    fn from(error: DecodeError) -> Self {
        Self::bad_request(error.to_string())
    }
}

/// Reads an object of the kind `expected`: pruned, with `apiVersion` and `kind` set. The strings are warnings for the
/// client.
pub fn decode_json(
    bytes: &[u8],
    expected: &Gvk,
    node: &Node,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), DecodeError> {
    let mut state = State::default();
    let seed = ValueDecoder { state: &mut state, node };
    // One UTF-8 check of the whole body is faster than one for each string.
    let (decoded, is_complete) = match std::str::from_utf8(bytes) {
        Ok(text) => {
            let mut deserializer = serde_json::Deserializer::from_str(text);
            (seed.deserialize(&mut deserializer), deserializer.end().is_ok())
        }
        Err(_) => (seed.deserialize(&mut serde_json::Deserializer::from_slice(bytes)), false),
    };
    let is_expected =
        |object: &Value| object["kind"] == *expected.kind && object["apiVersion"] == expected.api_version();
    let is_clean = is_complete && state.type_error.is_none() && state.strict.is_empty();
    // Syntax errors and a wrong kind are reported before all other errors, which takes a second scan.
    if !is_clean || !matches!(&decoded, Ok(Some(object)) if is_expected(object)) {
        check_kind(&read_header(bytes, expected)?, expected)?;
    }
    into_decode_result(decoded, state, expected, validation)
}

/// Like [`decode_json`] for a custom resource, which must declare its `apiVersion` and `kind`.
pub(crate) fn decode_custom(bytes: &[u8], expected: &Gvk, node: &Node) -> Result<(Value, Vec<String>), DecodeError> {
    let header = read_header(bytes, expected)?;
    if header.kind.is_empty() {
        let body = String::from_utf8_lossy(bytes);
        let cause = format!("Object 'Kind' is missing in '{}'", api::field::shortened(&body));
        return Err(unrecognized(bytes, expected, cause));
    }
    if header.api_version != expected.api_version() {
        return Err(DecodeError::Version { found: header.api_version, expected: expected.api_version() });
    }
    check_kind(&header, expected)?;
    decode_with(&mut serde_json::Deserializer::from_slice(bytes), expected, node, FieldValidation::Warn)
}

/// Checks a body's `apiVersion` and `kind`, which are empty if it omits them.
pub fn check_claim(api_version: &str, kind: &str, expected: &Gvk) -> Result<(), DecodeError> {
    check_kind(&go::TypeMeta { api_version: api_version.to_owned(), kind: kind.to_owned() }, expected)
}

fn read_header(bytes: &[u8], expected: &Gvk) -> Result<go::TypeMeta, DecodeError> {
    go::TypeMeta::read(bytes).map_err(|cause| DecodeError::Unrecognized {
        expected: expected.kind.to_string(),
        cause: format!("couldn't get version/kind; json parse error: {cause}"),
        summary: go::body_excerpt(bytes),
    })
}

/// Returns the error for a body that cannot be decoded, with an excerpt of it.
pub fn unrecognized(bytes: &[u8], expected: &Gvk, cause: String) -> DecodeError {
    DecodeError::Unrecognized { expected: expected.kind.to_string(), cause, summary: go::body_excerpt(bytes) }
}

/// Like [`decode_json`], for a parsed value such as the result of a patch.
pub fn decode_value(
    value: &Value,
    expected: &Gvk,
    node: &Node,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), DecodeError> {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    check_kind(&go::TypeMeta { api_version: text("apiVersion"), kind: text("kind") }, expected)?;
    decode_with(value, expected, node, validation)
}

fn decode_with<'de, D: Deserializer<'de, Error = serde_json::Error>>(
    deserializer: D,
    expected: &Gvk,
    node: &Node,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), DecodeError> {
    let mut state = State::default();
    let decoded = ValueDecoder { state: &mut state, node }.deserialize(deserializer);
    into_decode_result(decoded, state, expected, validation)
}

/// Turns the findings of a walk into an error, or into the object and its warnings.
fn into_decode_result(
    decoded: Result<Option<Value>, serde_json::Error>,
    state: State<'_>,
    expected: &Gvk,
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), DecodeError> {
    let undecodable = |cause: String| DecodeError::Unfit {
        found: expected.kind.to_string(),
        version: expected.version.to_string(),
        expected: expected.kind.to_string(),
        cause,
    };
    let decoded = decoded.map_err(|e| undecodable(e.to_string()))?;
    if let Some(error) = state.type_error {
        return Err(undecodable(error));
    }
    if validation == FieldValidation::Strict && !state.strict.is_empty() {
        return Err(undecodable(format!("strict decoding error: {}", state.strict.join(", "))));
    }
    let mut object = decoded.filter(Value::is_object).unwrap_or_else(|| Value::Object(serde_json::Map::new()));
    object["apiVersion"] = expected.api_version().into();
    object["kind"] = (*expected.kind).into();
    let warnings = if validation == FieldValidation::Warn { state.strict } else { Vec::new() };
    Ok((object, warnings))
}

/// Checks the declared kind and version. Omitted ones default to the expected values.
fn check_kind(header: &go::TypeMeta, expected: &Gvk) -> Result<(), DecodeError> {
    let kind = if header.kind.is_empty() { &*expected.kind } else { &header.kind };
    let found = match header.api_version.as_str() {
        "" => Gvk { kind: kind.into(), ..expected.clone() },
        api_version => Gvk::from_type(api_version, kind),
    };
    // Clients send DeleteOptions in the API version of the object that they delete.
    let options = kind == DELETE_OPTIONS && *kind == *expected.kind;
    // Old clients that drain nodes still send the beta Eviction, which has the same fields.
    let eviction = found == Gvk::new("policy", "v1beta1", "Eviction") && found.kind == expected.kind;
    if found == *expected || options || eviction {
        return Ok(());
    }
    let undecodable = |cause: String| DecodeError::Unfit {
        found: kind.to_owned(),
        version: found.version.to_string(),
        expected: expected.kind.to_string(),
        cause,
    };
    if Schemas::builtin().get(&found).is_none() {
        let scheme = "pkg/api/legacyscheme/scheme.go:30";
        let version = found.api_version();
        return Err(undecodable(format!(
            "no kind {kind:?} is registered for version {version:?} in scheme {scheme:?}"
        )));
    }
    if found.group == expected.group && found.kind == expected.kind {
        return Err(DecodeError::Version { found: found.api_version(), expected: expected.api_version() });
    }
    let package = expected.group.split('.').next().filter(|g| !g.is_empty()).unwrap_or("core");
    let cause = format!("converting ({}.{kind}) to ({package}.{}): unknown conversion", found.version, expected.kind);
    Err(undecodable(cause))
}

#[cfg(test)]
mod tests;
