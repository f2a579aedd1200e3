//! The table columns of FlowSchemas and PriorityLevelConfigurations.

use super::{Cell, NONE, age, age_column, column, condition, number, printer, text, text_or};
use crate::meta;
use crate::table::Printer;

pub fn flow_schema() -> Printer {
    let columns = vec![
        column("PriorityLevel", "string", "The priority level of matching requests."),
        column("MatchingPrecedence", "string", "FlowSchemas with lower values are matched first."),
        column("DistinguisherMethod", "string", "How requests are divided into flows."),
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
        column("Type", "string", "Whether the priority level is Limited or Exempt."),
        column("NominalConcurrencyShares", "string", "The level's share of the server's concurrency limit."),
        column("Queues", "string", "The number of queues."),
        column("HandSize", "string", "The number of queues assigned to each flow."),
        column("QueueLengthLimit", "string", "The maximum number of waiting requests per queue."),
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
