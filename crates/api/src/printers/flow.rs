//! `flowcontrol.apiserver.k8s.io`.

use super::{Cell, NONE, age, age_column, column, condition, number, printer, text, text_or};
use crate::meta;
use crate::table::Printer;

pub fn flow_schema() -> Printer {
    let columns = vec![
        column("PriorityLevel", "string", "The priority level that its requests have."),
        column("MatchingPrecedence", "string", "Schemas with smaller numbers are asked first."),
        column("DistinguisherMethod", "string", "What tells one flow from another."),
        age_column(),
        column("MissingPL", "string", "Whether the priority level is missing."),
    ];
    printer(columns, |schema| {
        let missing = condition(schema, "Dangling").map_or("?", |condition| text(condition, "/status"));
        vec![
            meta::name(schema).into(),
            text(schema, "/spec/priorityLevelConfiguration/name").into(),
            number(schema, "/spec/matchingPrecedence").into(),
            text_or(schema, "/spec/distinguisherMethod/type", NONE).into(),
            age(schema),
            missing.into(),
        ]
    })
}

pub fn priority_level_configuration() -> Printer {
    let columns = vec![
        column("Type", "string", "Whether its requests are limited."),
        column("NominalConcurrencyShares", "string", "Its part of the seats."),
        column("Queues", "string", "How many queues there are."),
        column("HandSize", "string", "How many of them a flow uses."),
        column("QueueLengthLimit", "string", "How many requests wait in one."),
        age_column(),
    ];
    printer(columns, |level| {
        let of =
            |field: &str| level.pointer(&format!("/spec/limited/{field}")).cloned().map_or(NONE.into(), Cell::Fixed);
        vec![
            meta::name(level).into(),
            text(level, "/spec/type").into(),
            of("nominalConcurrencyShares"),
            of("limitResponse/queuing/queues"),
            of("limitResponse/queuing/handSize"),
            of("limitResponse/queuing/queueLengthLimit"),
            age(level),
        ]
    })
}
