//! The `format` library, such as `format.dns1123Label().validate(text)`. It uses the API's own checks and messages.

use std::sync::Arc;

use api::names;
use kube_cel::cel::extractors::This;
use kube_cel::cel::objects::Opaque;
use kube_cel::cel::{Context, ExecutionError, ResolveResult, Value};

use super::string_formats::matches_format;
use super::values::optional;

type Validator = fn(&str) -> Vec<String>;

const FORMATS: &[(&str, Validator)] = &[
    ("dns1123Label", names::dns_1123_label),
    ("dns1123Subdomain", names::dns_1123_subdomain),
    ("dns1035Label", names::dns_1035_label),
    ("dns1123LabelPrefix", |text| names::dns_1123_label(&mask_trailing_dash(text))),
    ("dns1123SubdomainPrefix", |text| names::dns_1123_subdomain(&mask_trailing_dash(text))),
    ("dns1035LabelPrefix", |text| names::dns_1035_label(&mask_trailing_dash(text))),
    ("qualifiedName", names::qualified_name),
    ("labelValue", names::label_value),
    ("uri", |text| error_unless(matches_format("uri", text), &format!("parse {text:?}: invalid URI for request"))),
    ("uuid", |text| error_unless(matches_format("uuid", text), "does not match the UUID format")),
    ("byte", |text| error_unless(matches_format("byte", text), "invalid base64")),
    ("date", |text| error_unless(matches_format("date", text), "invalid date")),
    ("datetime", |text| error_unless(matches_format("datetime", text), "invalid datetime")),
];

/// An index into `FORMATS`.
#[derive(Debug, PartialEq, Eq)]
struct Format(usize);

impl Opaque for Format {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.NamedFormat"
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    let value = |at| Value::Opaque(Arc::new(Format(at)));
    for (at, (name, _)) in FORMATS.iter().enumerate() {
        context.add_function(&format!("format.{name}"), move || -> ResolveResult { Ok(value(at)) });
    }
    context.add_function("format.named", move |name: Arc<String>| -> ResolveResult {
        Ok(optional(FORMATS.iter().position(|(known, _)| *known == *name).map(value)))
    });
    context.add_function("validate", |This(this): This<Value>, text: Arc<String>| -> ResolveResult {
        let Value::Opaque(format) = &this else { return Err(ExecutionError::NoSuchOverload) };
        let Format(at) = format.downcast_ref().ok_or(ExecutionError::NoSuchOverload)?;
        let messages = FORMATS[*at].1(&text);
        Ok(optional((!messages.is_empty()).then(|| messages.into())))
    });
}

/// Completes a prefix that ends in a dash. Like upstream, this also masks the character before the dash.
fn mask_trailing_dash(prefix: &str) -> String {
    let stem = prefix.strip_suffix('-').and_then(|rest| rest.strip_suffix(|c: char| c.is_ascii()));
    stem.map_or_else(|| prefix.to_owned(), |stem| format!("{stem}a"))
}

fn error_unless(fits: bool, message: &str) -> Vec<String> {
    if fits { Vec::new() } else { vec![message.to_owned()] }
}
