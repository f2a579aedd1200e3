//! The table columns of Events.

use serde_json::Value;

use super::{Cell, age_cell, column, name_column, number, text, text_or, wide_column};
use crate::table::{CellSource, Printer};
use crate::{conversion, meta};

pub fn event() -> Printer {
    let columns = vec![
        column("Last Seen", "string", "The time at which the most recent occurrence of this event was recorded."),
        column("Type", "string", "Type of this event (Normal, Warning), new types could be added in the future"),
        column("Reason", "string", "Why the transition into the object's current status happened."),
        column("Object", "string", "The object that this event is about."),
        wide_column("Subobject", "string", "The part of the object that this event is about."),
        wide_column("Source", "string", "The component reporting this event."),
        column("Message", "string", "A human-readable description of the status of this operation."),
        wide_column("First Seen", "string", "The time at which the event was first recorded."),
        wide_column("Count", "string", "The number of times this event has occurred."),
        crate::table::Column { priority: 1, ..name_column() },
    ];
    Printer { columns, cells: CellSource::Builtin(cells) }
}

/// Like [`event`], for the `events.k8s.io` group.
pub fn events_v1_event() -> Printer {
    let cells = CellSource::Builtin(|served| cells(&conversion::events::to_storage(served.clone())));
    Printer { cells, ..event() }
}

fn cells(event: &Value) -> Vec<Cell> {
    let first = text_or(event, "/firstTimestamp", text(event, "/eventTime"));
    let series = event.get("series").is_some_and(Value::is_object);
    let (last, count) = if series {
        (text(event, "/series/lastObservedTime"), number(event, "/series/count"))
    } else {
        (text_or(event, "/lastTimestamp", first), number(event, "/count").max(1))
    };
    let kind = text(event, "/involvedObject/kind").to_lowercase();
    let name = text(event, "/involvedObject/name");
    let object = if name.is_empty() { kind } else { format!("{kind}/{name}") };
    vec![
        age_cell(last),
        text(event, "/type").into(),
        text(event, "/reason").into(),
        object.into(),
        text(event, "/involvedObject/fieldPath").into(),
        source(event).into(),
        text(event, "/message").trim().into(),
        age_cell(first),
        count.into(),
        meta::name(event).into(),
    ]
}

fn source(event: &Value) -> String {
    let component = text_or(event, "/source/component", text(event, "/reportingComponent"));
    let host = text_or(event, "/source/host", text(event, "/reportingInstance"));
    if host.is_empty() { component.to_owned() } else { format!("{component}, {host}") }
}
