//! Printed tables: the columns and cells of each kind, as `kubectl get` shows them. One file per group of kinds.
//! Cells are always made for the wide form; a client hides columns by their priority.

pub(crate) mod admission;
pub(crate) mod aggregation;
pub mod autoscaling;
pub mod batch;
pub mod certificates;
pub(crate) mod config;
pub(crate) mod crd;
pub mod custom;
pub(crate) mod device;
pub mod events;
pub(crate) mod flow;
pub(crate) mod network;
pub mod node;
pub(crate) mod pod;
pub mod policy;
pub(crate) mod promoted;
pub mod rbac;
pub mod storage;
pub(crate) mod workload;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::meta;
use crate::selector::Selector;
use crate::table::{Cell, CellMaker, CellSource, Column, EncodedCells, Printer, Resource};

const NONE: &str = "<none>";
const UNKNOWN: &str = "<unknown>";
const UNSET: &str = "<unset>";

const NAME_DESCRIPTION: &str = "Name must be unique within a namespace. Is required when creating resources, although some \
    resources may allow a client to request the generation of an appropriate name automatically. Name is primarily \
    intended for creation idempotence and configuration definition. Cannot be updated. More info: \
    https://kubernetes.io/docs/concepts/overview/working-with-objects/names#names";

const AGE_DESCRIPTION: &str = "CreationTimestamp is a timestamp representing the server time when this object was created. It \
    is not guaranteed to be set in happens-before order across separate operations. Clients may not set this value. It \
    is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for lists. More info: \
    https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

impl CellSource {
    pub fn of(&self, object: &Value) -> Vec<Cell> {
        match self {
            Self::Builtin(cells) => cells(object),
            Self::Paths(paths) => custom::cells(paths, object),
        }
    }
}

impl Resource {
    /// The columns of the kind, or name and creation time for a kind that has none of its own.
    pub fn columns(&self) -> Vec<Column> {
        self.printer.as_ref().map_or_else(default_columns, |p| p.columns.clone())
    }

    pub fn table_line(&self, object: &Value) -> EncodedCells {
        EncodedCells::new(&match &self.printer {
            Some(printer) => printer.cells.of(object),
            None => default_cells(object),
        })
    }
}

/// Returns the columns of a kind that defines none.
fn default_columns() -> Vec<Column> {
    vec![name_column(), column("Created At", "date", AGE_DESCRIPTION)]
}

fn default_cells(object: &Value) -> Vec<Cell> {
    vec![meta::name(object).into(), meta::text(object, "creationTimestamp").into()]
}

/// Returns a printer with the Name column, followed by `columns`.
fn printer(columns: Vec<Column>, cells: CellMaker) -> Printer {
    let columns = std::iter::once(name_column()).chain(columns).collect();
    Printer { columns, cells: CellSource::Builtin(cells) }
}

/// Returns the printer of a kind that shows only its name and age.
pub(crate) fn name_and_age() -> Printer {
    printer(vec![age_column()], |object| vec![meta::name(object).into(), age(object)])
}

fn column(name: &'static str, kind: &'static str, description: &'static str) -> Column {
    Column { name: name.into(), kind: kind.into(), format: "".into(), description: description.into(), priority: 0 }
}

/// Returns a column that is shown only with `-o wide`.
fn wide_column(name: &'static str, kind: &'static str, description: &'static str) -> Column {
    Column { priority: 1, ..column(name, kind, description) }
}

fn name_column() -> Column {
    Column { format: "name".into(), ..column("Name", "string", NAME_DESCRIPTION) }
}

fn age_column() -> Column {
    column("Age", "string", AGE_DESCRIPTION)
}

fn age(object: &Value) -> Cell {
    age_cell(meta::text(object, "creationTimestamp"))
}

/// Returns the age of an RFC 3339 time, or `<unknown>` if it is empty or invalid.
fn age_cell(time: &str) -> Cell {
    meta::time(time).map_or_else(|| UNKNOWN.into(), Cell::Age)
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn text_or<'a>(object: &'a Value, pointer: &str, default: &'a str) -> &'a str {
    Some(text(object, pointer)).filter(|found| !found.is_empty()).unwrap_or(default)
}

fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

fn boolean(object: &Value, pointer: &str) -> bool {
    object.pointer(pointer).and_then(Value::as_bool).unwrap_or_default()
}

fn list<'a>(object: &'a Value, pointer: &str) -> &'a [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn map<'a>(object: &'a Value, pointer: &str) -> Option<&'a Map<String, Value>> {
    object.pointer(pointer).and_then(Value::as_object)
}

fn map_len(object: &Value, pointer: &str) -> usize {
    map(object, pointer).map_or(0, Map::len)
}

/// Formats a field that may be a number or a string.
fn int_or_string(object: &Value, pointer: &str, default: &str) -> String {
    match object.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(number)) => number.to_string(),
        _ => default.to_owned(),
    }
}

/// Formats a map of labels as `a=b,c=d`.
fn labels(object: &Value, pointer: &str) -> String {
    let Some(labels) = map(object, pointer).filter(|map| !map.is_empty()) else { return NONE.to_owned() };
    let mut pairs: Vec<_> = labels.iter().map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default())).collect();
    pairs.sort_unstable();
    pairs.join(",")
}

/// Formats a label selector. An empty one is `<none>`.
fn label_selector(object: &Value, pointer: &str) -> String {
    let typed = object.pointer(pointer).map(LabelSelector::deserialize);
    let selector = match typed {
        None => return NONE.to_owned(),
        Some(Ok(typed)) => Selector::from_label_selector(Some(&typed)),
        Some(Err(_)) => return "<error>".to_owned(),
    };
    match selector {
        Ok(selector) if selector.requirements().is_empty() => NONE.to_owned(),
        Ok(selector) => selector.to_string(),
        Err(_) => "<error>".to_owned(),
    }
}

/// Returns two cells: the names and the images of a pod spec's containers.
fn containers(object: &Value, pod_spec: &str) -> [Cell; 2] {
    let containers = list(object, &format!("{pod_spec}/containers"));
    ["/name", "/image"].map(|field| containers.iter().map(|c| text(c, field)).collect::<Vec<_>>().join(",").into())
}

/// Appends the columns for [`containers`].
fn with_container_columns(mut columns: Vec<Column>) -> Vec<Column> {
    columns.push(wide_column("Containers", "string", "Names of each container in the template."));
    columns.push(wide_column("Images", "string", "Images referenced by each container in the template."));
    columns
}

/// Appends the columns for [`containers`] and for the selector.
fn with_selector(columns: Vec<Column>) -> Vec<Column> {
    let mut columns = with_container_columns(columns);
    columns.push(wide_column("Selector", "string", "The label query over pods that should match."));
    columns
}

/// Joins the first three items, and appends the number of the remaining ones.
fn at_most_three(items: &[String]) -> String {
    const SHOWN: usize = 3;
    match items.len().checked_sub(SHOWN) {
        Some(more) if more > 0 => format!("{} + {more} more...", items[..SHOWN].join(",")),
        _ => items.join(","),
    }
}

/// Whether a condition of the status is `True`.
fn condition_is_true(object: &Value, kind: &str) -> bool {
    condition(object, kind).is_some_and(|condition| text(condition, "/status") == "True")
}

fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    list(object, "/status/conditions").iter().find(|condition| text(condition, "/type") == kind)
}

#[cfg(test)]
mod tests;
