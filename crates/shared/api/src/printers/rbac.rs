//! Role bindings, of both scopes.

use serde_json::Value;

use super::{age, age_column, column, list, printer, text, wide_column};
use crate::meta;
use crate::table::Printer;

pub fn binding() -> Printer {
    let columns = vec![
        column("Role", "string", "The role granted to the subjects."),
        age_column(),
        wide_column("Users", "string", "Users in the binding"),
        wide_column("Groups", "string", "Groups in the binding"),
        wide_column("ServiceAccounts", "string", "ServiceAccounts in the binding"),
    ];
    printer(columns, |binding| {
        vec![
            meta::name(binding).into(),
            format!("{}/{}", text(binding, "/roleRef/kind"), text(binding, "/roleRef/name")).into(),
            age(binding),
            subjects(binding, "User").into(),
            subjects(binding, "Group").into(),
            subjects(binding, "ServiceAccount").into(),
        ]
    })
}

fn subjects(binding: &Value, kind: &str) -> String {
    let of_kind = list(binding, "/subjects").iter().filter(|subject| text(subject, "/kind") == kind);
    let name = |subject: &Value| match kind {
        "ServiceAccount" => format!("{}/{}", text(subject, "/namespace"), text(subject, "/name")),
        _ => text(subject, "/name").to_owned(),
    };
    of_kind.map(name).collect::<Vec<_>>().join(", ")
}
