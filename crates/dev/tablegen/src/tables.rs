//! Derives the rows of each table. The readers are `protobuf/src/tags.rs` and `schema/src/builtin/facts.rs`.

use std::collections::BTreeSet;

use crate::error::Result;
use crate::exceptions::{EMPTY_BY_DEFAULT, KEPT_WHEN_EMPTY, SKIPPED_MESSAGES};
use crate::go::JsonEncoding;
use crate::openapi::{Document, PREFIX};
use crate::upstream::{Property, Upstream, with_v1_package};
use crate::{gated, newer, proto};

const MERGE_HEADER: &str = "definition\tfield\tfact\tvalue\n";
const ZEROS_HEADER: &str = "\
# Optional fields whose zero value (0, false, \"\", an empty list) is kept: Go pointers, and non-strings without
# `omitempty`. Format: DEFINITION FIELD... Regenerate with `xtask tables`.
";
const PARTS_HEADER: &str = "\
# Optional fields that Go always serializes: non-pointer structs and times, and fields without `omitempty`. No field
# manager owns their presence. Format: DEFINITION FIELD... Regenerate with `xtask tables`.
";
const ENUMS_HEADER: &str = "\
# Allowed values of strings and string lists. Values are separated by commas if any of them contains a space.
# Format: DEFINITION FIELD VALUE... Regenerate with `xtask tables`.
";
const DEFAULTS_HEADER: &str = "\
# Defaults published in OpenAPI. Format: DEFINITION FIELD JSON. Regenerate with `xtask tables`.
";
const REMOVED_HEADER: &str = "\
# Fields that are still served, but that the Rust types lack because their version removed them.
# Format: DEFINITION, FIELD, `required` or `optional`, JSON SCHEMA. Regenerate with `xtask tables`.
";
const GATED_HEADER: &str = "\
# Fields behind feature gates, and the fields that lead to them. Regenerate with `xtask tables`.
# Format: TYPE FIELD gate GATE, or TYPE FIELD contains TYPE.
";

pub(crate) struct Table {
    /// The path relative to the repository root.
    pub path: &'static str,
    pub text: String,
}

/// Returns all tables. Those of removed and gated fields are left out unless a later version added a field.
pub(crate) fn generate(upstream: &Upstream) -> Result<Vec<Table>> {
    let properties = upstream.properties()?;
    // A field whose gate is off must stay absent.
    let is_gated = |it: &Property| {
        upstream.added.iter().any(|new| new.gate.is_some() && new.definition == it.definition && new.name == it.name)
    };
    let parts = optional_fields(&properties, &|property| is_always_serialized(property) && !is_gated(property));
    let mut tables = vec![
        ("crates/kube-apiserver/protobuf/data/tags.txt", "", tags(upstream)),
        ("crates/shared/schema/data/merge-facts.tsv", MERGE_HEADER, merge_facts(&upstream.openapi)?),
        ("crates/shared/schema/data/zeros.txt", ZEROS_HEADER, optional_fields(&properties, &keeps_zero)),
        ("crates/shared/schema/data/parts.txt", PARTS_HEADER, parts),
        ("crates/shared/schema/data/enums.txt", ENUMS_HEADER, enums(upstream, &properties)?),
        ("crates/shared/schema/data/defaults.txt", DEFAULTS_HEADER, defaults(upstream, &properties)?),
    ];
    if !upstream.added.is_empty() {
        tables.push(("crates/shared/schema/data/removed-fields.tsv", REMOVED_HEADER, newer::removed_rows(upstream)));
        tables.push(("crates/shared/features/data/fields.txt", GATED_HEADER, gated::rows(upstream)?));
    }
    let table = |(path, header, rows): (_, &str, Vec<String>)| Table {
        path,
        text: header.to_owned() + &String::from_iter(rows.into_iter().map(with_v1_package)),
    };
    Ok(tables.into_iter().map(table).collect())
}

fn tags(upstream: &Upstream) -> Vec<String> {
    let mut rows = Vec::new();
    for (name, fields) in &upstream.messages {
        let is_skipped = !upstream.is_served(name) || SKIPPED_MESSAGES.contains(&name.as_str());
        if fields.is_empty() || upstream.is_list(name) || is_skipped {
            continue;
        }
        let tags: Vec<_> = fields.iter().map(|field| tag(upstream, name, field)).collect();
        rows.push(format!("{name} {}\n", tags.join(" ")).to_lowercase());
    }
    rows.sort();
    rows
}

/// Formats `NUMBER:NAME[>MESSAGE]`, preferring the JSON name to the protobuf name.
fn tag(upstream: &Upstream, owner: &str, field: &proto::Field) -> String {
    let mut go_fields = upstream.go.structs.get(owner).into_iter().flatten();
    let json = go_fields.find(|go| go.number == Some(field.number)).map(|go| &go.json);
    let name = if let Some(JsonEncoding::Named(name)) = json { name } else { &field.name };
    // Only embedded structs need their message type in the table. It is also listed for the two Go modules below.
    let is_named = |message: &str| message.starts_with("api.") || message.starts_with("kube-aggregator.");
    match &field.message {
        Some(message) if json == Some(&JsonEncoding::Inline) || is_named(message) => {
            format!("{}:{name}>{message}", field.number)
        }
        _ => format!("{}:{name}", field.number),
    }
}

fn merge_facts(openapi: &Document) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    for (definition, object) in &openapi.definitions {
        let properties = object.properties.iter().map(|(name, schema)| (name.as_str(), schema));
        for (name, schema) in std::iter::once(("", object)).chain(properties) {
            for (fact, value) in schema.merge_extensions() {
                if !is_supported(fact, &value) {
                    return Err(openapi.error(definition, &format!("unsupported {fact} {value:?}")));
                }
                rows.push(format!("{PREFIX}{definition}\t{name}\t{fact}\t{value}\n"));
            }
        }
    }
    Ok(rows)
}

fn is_supported(fact: &str, value: &str) -> bool {
    match fact {
        "list-type" => matches!(value, "atomic" | "map" | "set"),
        "map-type" => matches!(value, "atomic" | "granular"),
        "patch-strategy" => value.split(',').all(|strategy| matches!(strategy, "merge" | "replace" | "retainKeys")),
        _ => !value.is_empty() && !value.contains(char::is_whitespace),
    }
}

/// Returns one row per definition, listing the optional fields that `select` accepts.
fn optional_fields(properties: &[Property], select: &dyn Fn(&Property) -> bool) -> Vec<String> {
    let selected: Vec<_> = properties.iter().filter(|property| !property.required && select(property)).collect();
    let row = |group: &[&Property]| {
        let names: Vec<_> = group.iter().map(|property| property.name).collect();
        format!("{PREFIX}{} {}\n", group[0].definition, names.join(" "))
    };
    selected.chunk_by(|a, b| a.definition == b.definition).map(row).collect()
}

/// Non-pointer strings are excluded because `zero_values.rs` in `registry` treats a listed string as a pointer.
fn keeps_zero(&Property { definition, name, is_struct, schema, field, .. }: &Property) -> bool {
    let never_omitted = !field.omit_empty && !field.omit_zero && schema.json_type != "string";
    (!is_struct && (field.pointer || never_omitted)) || KEPT_WHEN_EMPTY.contains(&(definition, name))
}

/// Selects the fields that Go always serializes, if `zero_values.rs` in `registry` fills in the same value.
fn is_always_serialized(&Property { is_struct, schema, field, .. }: &Property) -> bool {
    let is_string = schema.json_type == "string";
    match (field.pointer, is_struct) {
        _ if field.omit_zero => false,
        // Go writes null for a nil pointer. The registry does so only for strings, and otherwise writes 0, false or {}.
        (true, _) => !field.omit_empty && is_string,
        // `omitempty` has no effect on a struct. Quantity and IntOrString get their zero values from defaulting.
        (false, true) => !is_string || schema.format == "date-time",
        (false, false) => !field.omit_empty,
    }
}

/// Enums come from Go because upstream strips them from the OpenAPI documents in its tree.
fn enums(upstream: &Upstream, properties: &[Property]) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    for Property { definition, name, field, .. } in properties {
        let values = upstream.go.enum_values(field)?;
        let ambiguous = |value: &str| value.contains([',', '\n']) || (values.len() == 1 && value.contains(' '));
        if let Some(value) = values.iter().find(|value| ambiguous(value)) {
            return Err(field.at.error(format!("enums.txt cannot represent the value {value:?}")));
        }
        let separator = if values.iter().any(|value| value.contains(' ')) { "," } else { " " };
        let values: Vec<_> = values.into_iter().map(|value| if value.is_empty() { "\"\"" } else { value }).collect();
        if !values.is_empty() {
            rows.push(format!("{PREFIX}{definition} {name} {}\n", values.join(separator)));
        }
    }
    Ok(rows)
}

fn defaults(upstream: &Upstream, properties: &[Property]) -> Result<Vec<String>> {
    let mut rows = Vec::new();
    for Property { definition, name, field, .. } in properties {
        if let Some(value) = upstream.go.default_value(field)? {
            rows.push(format!("{PREFIX}{definition} {name} {value}\n"));
        } else if EMPTY_BY_DEFAULT.contains(&(definition, name)) {
            rows.push(format!("{PREFIX}{definition} {name} \"\"\n"));
        }
    }
    Ok(rows)
}

impl Table {
    /// Describes how `existing` differs from this table. Returns no lines if they are equal.
    pub fn differences(&self, existing: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for (sign, text, other) in [('-', existing, &*self.text), ('+', &self.text, existing)] {
            let other: BTreeSet<_> = other.lines().collect();
            let rows = text.lines().zip(1..).filter(|(row, _)| !other.contains(row));
            lines.extend(rows.map(|(row, line)| format!("{}:{line}: {sign} {row}", self.path)));
        }
        if lines.is_empty() && existing != self.text {
            lines.push(format!("{}: rows are out of order or repeated, or the final newline is missing", self.path));
        }
        lines
    }
}
