//! Derives the table that `features/src/fields.rs` reads: gated fields, and the fields that lead to them.

use std::collections::BTreeSet;

use crate::error::Result;
use crate::exceptions::OLDER_GATED_FIELDS;
use crate::upstream::Upstream;

pub(crate) fn rows(upstream: &Upstream) -> Result<Vec<String>> {
    let mut rows: BTreeSet<(&str, &str, String)> = BTreeSet::new();
    for field in upstream.added.iter().chain(&upstream.removed) {
        rows.extend(field.gate.iter().map(|gate| (&*field.definition, &*field.name, format!("gate {gate}"))));
    }
    for &(definition, name, gate) in OLDER_GATED_FIELDS {
        rows.extend(upstream.go.field(definition, name).map(|_| (definition, name, format!("gate {gate}"))));
    }
    let properties = upstream.properties()?;
    let mut types: BTreeSet<&str> = BTreeSet::new();
    while rows.iter().any(|(definition, ..)| !types.contains(definition)) {
        types.extend(rows.iter().map(|(definition, ..)| definition));
        for property in &properties {
            let schema = &upstream.openapi.definitions[property.definition].properties[property.name];
            if let Some(target) = schema.referenced_definition().filter(|target| types.contains(target)) {
                rows.insert((property.definition, property.name, format!("contains {}", unqualified_name(target))));
            }
        }
    }
    // Callers know only an object's kind, so the table leaves out packages.
    let mut names = BTreeSet::new();
    if let Some(name) = types.iter().find(|name| !names.insert(unqualified_name(name))) {
        return Err(upstream.openapi.error(name, "another type with gated fields has the same name"));
    }
    Ok(rows
        .iter()
        .map(|(definition, name, rest)| format!("{} {name} {rest}\n", unqualified_name(definition)))
        .collect())
}

fn unqualified_name(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, short)| short)
}
