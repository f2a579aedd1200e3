//! Reads `generated.proto` files. Accepts only the subset of proto2 that upstream's `go-to-protobuf` writes.

use std::collections::BTreeMap;

use crate::error::{Result, Source};
use crate::syntax::Token::{Group, Symbol, Word};
use crate::syntax::{self, Statement};

const MAX_FIELD_NUMBER: u32 = (1 << 29) - 1;

/// Messages by qualified name, with their fields in declaration order.
pub(crate) type Messages = BTreeMap<String, Vec<Field>>;

#[derive(Clone)]
pub(crate) struct Field {
    pub number: u32,
    pub name: String,
    /// The qualified name of the field's message. `None` for scalars and maps.
    pub message: Option<String>,
    pub label: Label,
    /// The type of the field, or of its items or values: a scalar type or the qualified name of a message.
    pub element: String,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Label {
    Single,
    Repeated,
    Map,
}

pub(crate) fn parse(package: &str, source: &Source) -> Result<Messages> {
    let mut messages = Messages::new();
    for statement in syntax::parse(source)? {
        match &statement.tokens[..] {
            [Word("syntax" | "package" | "import" | "option"), ..] => {}
            [Word("message"), Word(name), Group('{', body)] => {
                if messages.insert(format!("{package}.{name}"), fields(package, source, body)?).is_some() {
                    return Err(source.at(statement.line).error(format!("duplicate message {name}")));
                }
            }
            _ => return Err(source.at(statement.line).error("expected a message")),
        }
    }
    Ok(messages)
}

fn fields(package: &str, source: &Source, body: &[Statement]) -> Result<Vec<Field>> {
    let mut fields: Vec<Field> = Vec::new();
    for statement in body {
        let at = source.at(statement.line);
        let (label, element, rest) = match &statement.tokens[..] {
            [Word("reserved" | "option"), ..] => continue,
            [Word("optional" | "required"), Word(name), rest @ ..] => (Label::Single, name, rest),
            [Word("repeated"), Word(name), rest @ ..] => (Label::Repeated, name, rest),
            [Word("map"), Symbol('<'), Word(_), Symbol(','), Word(name), Symbol('>'), rest @ ..] => {
                (Label::Map, name, rest)
            }
            _ => return Err(at.error("expected a field")),
        };
        let [Word(name), Symbol('='), Word(number)] = rest else {
            return Err(at.error("expected `NAME = NUMBER` after the field type"));
        };
        let Ok(number @ 1..=MAX_FIELD_NUMBER) = number.parse() else {
            return Err(at.error(format!("invalid field number {number}")));
        };
        if fields.iter().any(|field| field.number == number) {
            return Err(at.error(format!("duplicate field number {number}")));
        }
        let message = message(package, element);
        let element = message.clone().unwrap_or_else(|| element.to_string());
        let message = message.filter(|_| label != Label::Map);
        fields.push(Field { number, name: name.to_string(), message, label, element });
    }
    Ok(fields)
}

fn message(package: &str, type_name: &str) -> Option<String> {
    match type_name.trim_start_matches('.').strip_prefix("k8s.io.") {
        Some(qualified) => Some(qualified.replace('_', "-")),
        None => type_name.starts_with(char::is_uppercase).then(|| format!("{package}.{type_name}")),
    }
}
