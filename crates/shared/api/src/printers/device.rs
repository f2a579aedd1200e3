//! The kinds of dynamic resource allocation, such as ResourceClaims and ResourceSlices.

use serde_json::Value;

use super::{age, age_column, column, list, printer, text};
use crate::meta;
use crate::table::Printer;

pub fn resource_claim() -> Printer {
    let columns = vec![
        column("State", "string", "A summary of the current state (allocated, pending, reserved, etc.)."),
        age_column(),
    ];
    printer(columns, |claim| vec![meta::name(claim).into(), state(claim).into(), age(claim)])
}

fn state(claim: &Value) -> String {
    let deleted = claim.pointer("/metadata/deletionTimestamp").is_some();
    let allocated = claim.pointer("/status/allocation").is_some();
    let reserved = allocated && !list(claim, "/status/reservedFor").is_empty();
    let states =
        [(deleted, "deleted"), (!deleted && !allocated, "pending"), (allocated, "allocated"), (reserved, "reserved")];
    states.into_iter().filter(|(holds, _)| *holds).map(|(_, name)| name).collect::<Vec<_>>().join(",")
}

pub fn resource_slice() -> Printer {
    let columns = vec![
        column("Node", "string", "The node that provides the devices, if they are node-local."),
        column("Driver", "string", "The driver that offers the devices."),
        column("Pool", "string", "The pool that the devices are a part of."),
        age_column(),
    ];
    printer(columns, |slice| {
        vec![
            meta::name(slice).into(),
            text(slice, "/spec/nodeName").into(),
            text(slice, "/spec/driver").into(),
            text(slice, "/spec/pool/name").into(),
            age(slice),
        ]
    })
}
