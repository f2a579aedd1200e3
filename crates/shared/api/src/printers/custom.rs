//! The `additionalPrinterColumns` of custom resources.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceColumnDefinition;
use serde_json::Value;

use super::{AGE_DESCRIPTION, Cell, age_cell, name_column};
use crate::meta;
use crate::table::{CellPath, CellSource, Column, Printer, as_text};

/// Returns the printer of a custom resource. If the CRD defines no columns, it shows the age.
pub fn printer_of(columns: &[CustomResourceColumnDefinition]) -> Printer {
    let age = CustomResourceColumnDefinition {
        name: "Age".to_owned(),
        type_: "date".to_owned(),
        json_path: ".metadata.creationTimestamp".to_owned(),
        description: Some(AGE_DESCRIPTION.to_owned()),
        ..CustomResourceColumnDefinition::default()
    };
    let shown = if columns.is_empty() { std::slice::from_ref(&age) } else { columns };
    let column = |c: &CustomResourceColumnDefinition| Column {
        name: c.name.clone().into(),
        kind: c.type_.clone().into(),
        format: c.format.clone().unwrap_or_default().into(),
        description: c
            .description
            .clone()
            .filter(|text| !text.is_empty())
            .unwrap_or_else(|| format!("Custom resource definition column (in JSONPath format): {}", c.json_path))
            .into(),
        priority: c.priority.unwrap_or(0),
    };
    let path =
        |c: &CustomResourceColumnDefinition| CellPath { path: c.json_path.parse().ok(), kind: c.type_.clone().into() };
    Printer {
        columns: std::iter::once(name_column()).chain(shown.iter().map(column)).collect(),
        cells: CellSource::Paths(shown.iter().map(path).collect()),
    }
}

pub(crate) fn cells(paths: &[CellPath], object: &Value) -> Vec<Cell> {
    let cell = |cell: &CellPath| {
        let found = cell.path.as_ref().and_then(|path| path.first(object));
        found.and_then(|value| typed_cell(value, &cell.kind)).unwrap_or(Cell::Fixed(Value::Null))
    };
    std::iter::once(meta::name(object).into()).chain(paths.iter().map(cell)).collect()
}

/// Formats a value for a column of type `kind`. Returns `None` if the value has another type.
fn typed_cell(value: &Value, kind: &str) -> Option<Cell> {
    match (kind, value) {
        ("integer", Value::Number(number)) => {
            // Like Go, this truncates fractions.
            #[expect(clippy::cast_possible_truncation, reason = "saturates, and nobody shows such numbers")]
            let truncated = || number.as_f64().map(|n| n.trunc() as i64);
            number.as_i64().or_else(truncated).map(Cell::from)
        }
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => Some(value.clone().into()),
        ("string", Value::Null) => None,
        ("string", _) => Some(as_text(value).into()),
        ("date", Value::String(time)) if !time.is_empty() && time.parse::<jiff::Timestamp>().is_err() => {
            Some("<invalid>".into())
        }
        ("date", Value::String(time)) => Some(age_cell(time)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn column(name: &str, kind: &str, path: &str) -> CustomResourceColumnDefinition {
        CustomResourceColumnDefinition {
            name: name.to_owned(),
            type_: kind.to_owned(),
            json_path: path.to_owned(),
            ..CustomResourceColumnDefinition::default()
        }
    }

    #[test]
    fn cells_are_of_the_type_of_their_column() {
        let object = json!({
            "metadata": {"name": "a", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"n": 3, "f": 2.5, "s": "x", "b": true, "l": [1, 2]},
        });
        let now = "2026-01-01T00:01:00Z".parse().expect("a time");
        let check = |kind: &str, path: &str, expected: Value| {
            let printer = printer_of(&[column("C", kind, path)]);
            assert_eq!(
                crate::table::EncodedCells::new(&printer.cells.of(&object)).values_at(now),
                [json!("a"), expected],
                "{kind} {path}"
            );
        };
        check("integer", ".spec.n", json!(3));
        check("integer", ".spec.f", json!(2));
        check("integer", ".spec.s", Value::Null);
        check("number", ".spec.f", json!(2.5));
        check("string", ".spec.s", json!("x"));
        check("string", ".spec.n", json!("3"));
        check("string", ".spec.l", json!("[1,2]"));
        check("string", ".spec.none", Value::Null);
        check("boolean", ".spec.b", json!(true));
        check("date", ".metadata.creationTimestamp", json!("60s"));
    }

    #[test]
    fn a_kind_without_columns_shows_its_age() {
        let printer = printer_of(&[]);
        let names: Vec<&str> = printer.columns.iter().map(|c| c.name.as_ref()).collect();
        assert_eq!(names, ["Name", "Age"]);
    }
}
