//! Field paths and validation errors. The messages equal those of upstream's `field.Error`, because clients match on
//! them.

use std::collections::BTreeSet;
use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::Value;

/// The length limit of a path or value in an error. Every error repeats them, so a small request could otherwise cause
/// a huge response. No valid key of a built-in kind is this long.
const MAX_TEXT_BYTES: usize = 512;
/// Errors beyond this count are shortened.
const MAX_DETAILED_ERRORS: usize = 16;
/// Errors beyond this count are dropped.
const MAX_ERRORS: usize = 1000;

pub fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

/// A path such as `spec.containers[0].ports[name=http]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(String);

impl Path {
    pub fn new(root: &str) -> Self {
        Self(root.to_owned())
    }

    /// Returns the path of a field, such as `path.child`.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        let name = shortened(name);
        if self.0.is_empty() { Self(name.to_owned()) } else { Self([&self.0, ".", name].concat()) }
    }

    /// Returns the path of a list item, such as `path[3]`.
    #[must_use]
    pub fn index(&self, index: usize) -> Self {
        self.key(&index.to_string())
    }

    /// Returns the path of a map entry, such as `path[key]`.
    #[must_use]
    pub fn key(&self, key: &str) -> Self {
        Self([&self.0, "[", shortened(key), "]"].concat())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "<nil>" } else { &self.0 })
    }
}

/// The type of a validation error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    NotFound,
    Required,
    Duplicate,
    Invalid,
    NotSupported,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
    TypeInvalid,
}

impl Kind {
    /// The machine-readable `reason` in a `StatusCause`.
    pub fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Internal => "InternalError",
            Self::TypeInvalid => "FieldValueTypeInvalid",
        }
    }

    fn message(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
            Self::TypeInvalid => "Invalid value",
        }
    }
}

/// A validation error about one field.
#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    pub kind: Kind,
    pub path: Path,
    body: String,
}

impl Error {
    pub fn required(path: &Path, detail: &str) -> Self {
        Self::without_value(Kind::Required, path, detail)
    }

    pub fn forbidden(path: &Path, detail: &str) -> Self {
        Self::without_value(Kind::Forbidden, path, detail)
    }

    pub fn internal(path: &Path, detail: &str) -> Self {
        Self::without_value(Kind::Internal, path, detail)
    }

    pub fn invalid(path: &Path, value: impl Into<Value>, detail: &str) -> Self {
        Self::with_value(Kind::Invalid, path, &value.into(), detail)
    }

    pub fn type_invalid(path: &Path, value: impl Into<Value>, detail: &str) -> Self {
        Self::with_value(Kind::TypeInvalid, path, &value.into(), detail)
    }

    pub fn duplicate(path: &Path, value: impl Into<Value>) -> Self {
        Self::with_value(Kind::Duplicate, path, &value.into(), "")
    }

    pub fn not_found(path: &Path, value: impl Into<Value>) -> Self {
        Self::with_value(Kind::NotFound, path, &value.into(), "")
    }

    /// Like `not_found`, with a detail that says where the value was looked up.
    pub fn not_found_in(path: &Path, value: impl Into<Value>, detail: &str) -> Self {
        Self::with_value(Kind::NotFound, path, &value.into(), detail)
    }

    /// Like `invalid`, for a value that is already formatted as JSON.
    pub fn invalid_json(path: &Path, shown: &str, detail: &str) -> Self {
        Self::with_json_value(Kind::Invalid, path, shown, detail)
    }

    /// Like `duplicate`, for a value that is already formatted as JSON.
    pub fn duplicate_json(path: &Path, shown: &str) -> Self {
        Self::with_json_value(Kind::Duplicate, path, shown, "")
    }

    /// Creates the error `Unsupported value: "x": supported values: "a", "b"`.
    pub fn not_supported(path: &Path, value: impl Into<Value>, supported: &[&str]) -> Self {
        let quoted: Vec<_> = supported.iter().map(|s| format!("{s:?}")).collect();
        let detail = if quoted.is_empty() { String::new() } else { format!("supported values: {}", quoted.join(", ")) };
        Self::with_value(Kind::NotSupported, path, &value.into(), &detail)
    }

    pub fn too_long(path: &Path, max: usize) -> Self {
        let unit = if max == 1 { "byte" } else { "bytes" };
        Self::without_value(Kind::TooLong, path, &format!("may not be more than {max} {unit}"))
    }

    pub fn too_many(path: &Path, actual: usize, max: usize) -> Self {
        let unit = if max == 1 { "item" } else { "items" };
        Self::with_value(Kind::TooMany, path, &actual.into(), &format!("must have at most {max} {unit}"))
    }

    /// The text without the path, as a cause's `message` carries it.
    pub fn body(&self) -> &str {
        &self.body
    }

    pub fn cause(&self) -> StatusCause {
        StatusCause {
            field: Some(self.path.to_string()),
            message: Some(self.body.clone()),
            reason: Some(self.kind.reason().to_owned()),
        }
    }

    pub fn without_value(kind: Kind, path: &Path, detail: &str) -> Self {
        let body = if detail.is_empty() { kind.message().to_owned() } else { format!("{}: {detail}", kind.message()) };
        Self { kind, path: path.clone(), body }
    }

    fn with_value(kind: Kind, path: &Path, value: &Value, detail: &str) -> Self {
        Self::with_json_value(kind, path, &value.to_string(), detail)
    }

    /// Creates an error about a value that is already formatted as JSON.
    pub fn with_json_value(kind: Kind, path: &Path, shown: &str, detail: &str) -> Self {
        let mut body = format!("{}: {shown}", kind.message());
        if !detail.is_empty() {
            body.push_str(": ");
            body.push_str(detail);
        }
        Self { kind, path: path.clone(), body }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.body)
    }
}

/// Validation errors, in the order in which they were found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ErrorList(Vec<Error>);

impl ErrorList {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn push(&mut self, mut error: Error) {
        if self.is_full() {
            return;
        }
        if self.0.len() >= MAX_DETAILED_ERRORS && error.body.len() > 4 * MAX_TEXT_BYTES {
            error.body = format!("{}...", shortened(&error.body));
        }
        self.0.push(error);
    }

    pub fn extend(&mut self, other: Self) {
        other.0.into_iter().for_each(|error| self.push(error));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the limit was reached, so that further errors may have been dropped.
    pub fn is_full(&self) -> bool {
        self.0.len() >= MAX_ERRORS
    }

    pub fn iter(&self) -> impl Iterator<Item = &Error> {
        self.0.iter()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl FromIterator<Error> for ErrorList {
    fn from_iter<I: IntoIterator<Item = Error>>(iter: I) -> Self {
        let mut list = Self::new();
        iter.into_iter().take(MAX_ERRORS).for_each(|error| list.push(error));
        list
    }
}

/// Formats one error as it is, and several as a list in brackets.
impl fmt::Display for ErrorList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut seen = BTreeSet::new();
        let texts: Vec<_> = self.0.iter().filter(|e| seen.insert((&e.path, &e.body))).map(Error::to_string).collect();
        match texts.as_slice() {
            [one] => f.write_str(one),
            many => write!(f, "[{}]", many.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(error: Error, expected: &str) {
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn wording() {
        let path = Path::new("spec").child("containers").index(0).child("name");
        check(Error::required(&path, ""), "spec.containers[0].name: Required value");
        check(Error::invalid(&path, "A", "bad"), r#"spec.containers[0].name: Invalid value: "A": bad"#);
        check(Error::duplicate(&path, "a"), r#"spec.containers[0].name: Duplicate value: "a""#);
        check(Error::forbidden(&path, "no"), "spec.containers[0].name: Forbidden: no");
        check(
            Error::not_supported(&path, "x", &["b", "a"]),
            r#"spec.containers[0].name: Unsupported value: "x": supported values: "b", "a""#,
        );
    }

    #[test]
    fn several_errors_are_joined_in_brackets_without_repeats() {
        let path = Path::new("a");
        let mut errors = ErrorList::new();
        errors.push(Error::required(&path, ""));
        assert_eq!(errors.to_string(), "a: Required value");
        errors.push(Error::required(&path, ""));
        errors.push(Error::invalid(&path, 3, "no"));
        assert_eq!(errors.to_string(), "[a: Required value, a: Invalid value: 3: no]");
    }
}
