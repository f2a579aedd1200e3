//! Field selectors: `metadata.name=a,status.phase!=Running`.

use std::fmt;

use crate::table::Resource;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    #[error("invalid selector: '{selector}'; can't understand '{term}'")]
    Term { selector: String, term: String },
    #[error("invalid field selector: invalid escape sequence: {0:?}")]
    Escape(String),
    #[error("invalid field selector: unescaped character in value: '{0}'")]
    Unescaped(char),
    /// The kind cannot be selected by this field.
    #[error("field label not supported: {0}")]
    Unsupported(String),
    /// The field is unsupported, and the kind has no selectable fields of its own.
    #[error("{0:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")]
    Unknown(String),
    /// The field is unsupported, with upstream's message for Jobs.
    #[error("field label {0:?} not supported for Job")]
    UnsupportedForJob(String),
    /// The field is unsupported, with upstream's message for ResourceSlices.
    #[error("field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {0}")]
    UnsupportedForSlice(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term {
    pub field: String,
    pub value: String,
    pub negated: bool,
}

/// A field selector. It matches if all terms do, so an empty one matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

impl FieldSelector {
    /// Parses the `fieldSelector` query parameter. In values, `\\`, `\,` and `\=` are escapes.
    pub fn parse(text: &str) -> Result<Self, FieldError> {
        let mut terms = Vec::new();
        for part in split(text) {
            if part.is_empty() {
                continue;
            }
            let unknown = || FieldError::Term { selector: text.to_owned(), term: part.to_owned() };
            let (field, negated, value) = split_term(part).ok_or_else(unknown)?;
            terms.push(Term { field: field.to_owned(), value: unescape(value)?, negated });
        }
        Ok(Self { terms })
    }

    pub fn terms(&self) -> &[Term] {
        &self.terms
    }

    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// `get` returns `None` for a field that the kind does not have.
    pub fn matches(&self, get: impl Fn(&str) -> Option<String>) -> bool {
        self.terms.iter().all(|term| (get(&term.field).unwrap_or_default() == term.value) != term.negated)
    }

    /// Rejects fields by which the kind cannot be selected.
    pub fn check_for(&self, resource: &Resource) -> Result<(), FieldError> {
        let Some(term) = self.terms.iter().find(|term| !selects_by(resource, &term.field)) else { return Ok(()) };
        let field = term.field.clone();
        Err(match &*resource.kind {
            _ if resource.custom.is_some() => FieldError::Unsupported(field),
            _ if resource.selectable.is_empty() => FieldError::Unknown(field),
            "Job" => FieldError::UnsupportedForJob(field),
            "ResourceSlice" => FieldError::UnsupportedForSlice(field),
            _ => FieldError::Unsupported(field),
        })
    }

    /// Returns the value that the selector requires the field to equal, if any.
    pub fn required_value(&self, field: &str) -> Option<&str> {
        self.terms.iter().find(|term| term.field == field && !term.negated).map(|term| term.value.as_str())
    }
}

impl fmt::Display for FieldSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, term) in self.terms.iter().enumerate() {
            let comma = if i == 0 { "" } else { "," };
            let sign = if term.negated { "!=" } else { "=" };
            let value = term.value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
            write!(f, "{comma}{}{sign}{value}", term.field)?;
        }
        Ok(())
    }
}

fn selects_by(resource: &Resource, field: &str) -> bool {
    match (field, &resource.custom) {
        ("metadata.name", _) => true,
        ("metadata.namespace", custom) => resource.namespaced() || (custom.is_none() && resource.selectable.is_empty()),
        (_, Some(custom)) => custom.selectable.iter().any(|name| name == field),
        // `events.k8s.io` lists `source` only to keep its fields in the same order as those of the core Event.
        ("source", None) if resource.group == "events.k8s.io" => false,
        (_, None) => resource.selectable.iter().any(|(name, _)| name == field),
    }
}

/// Splits at unescaped commas.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut escaped) = (Vec::new(), 0, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Splits a term at its first operator. Returns the field, whether the term is negated, and the value.
fn split_term(term: &str) -> Option<(&str, bool, &str)> {
    let (at, _) = term.char_indices().find(|&(i, c)| c == '=' || term[i..].starts_with("!="))?;
    let rest = &term[at..];
    let (negated, value) = if let Some(value) = rest.strip_prefix("!=") {
        (true, value)
    } else {
        (false, rest.strip_prefix("==").or_else(|| rest.strip_prefix('='))?)
    };
    Some((&term[..at], negated, value))
}

fn unescape(value: &str) -> Result<String, FieldError> {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(escaped @ ('\\' | ',' | '=')) => out.push(escaped),
                other => return Err(FieldError::Escape(format!("\\{}", other.map(String::from).unwrap_or_default()))),
            },
            ',' | '=' => return Err(FieldError::Unescaped(c)),
            _ => out.push(c),
        }
    }
    Ok(out)
}
