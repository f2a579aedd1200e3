//! CustomResourceDefinitions, which have their own columns from 1.37 on.

use serde_json::Value;

use super::{AGE_DESCRIPTION, boolean, column, condition_is_true, list, printer, text, wide_column};
use crate::meta;
use crate::table::Printer;

pub(crate) fn crd_printer() -> Printer {
    let columns = vec![
        column("Scope", "string", "Whether the custom resources are namespaced or cluster-scoped."),
        column("Versions", "string", "The versions that are served."),
        column("Created At", "date", AGE_DESCRIPTION),
        wide_column("Group", "string", "The API group of the custom resources."),
        wide_column("Kind", "string", "The kind of the custom resources."),
        wide_column("ShortNames", "string", "The short names of the custom resources."),
        wide_column("Established", "boolean", "Whether the Established condition is true."),
    ];
    printer(columns, |crd| {
        let short_names = Vec::from_iter(list(crd, "/spec/names/shortNames").iter().filter_map(Value::as_str));
        vec![
            meta::name(crd).into(),
            text(crd, "/spec/scope").into(),
            served_versions(crd).into(),
            meta::text(crd, "creationTimestamp").into(),
            text(crd, "/spec/group").into(),
            text(crd, "/spec/names/kind").into(),
            short_names.join(",").into(),
            condition_is_true(crd, "Established").into(),
        ]
    })
}

fn served_versions(crd: &Value) -> String {
    let label = |version: &Value| {
        format!("{}{}", text(version, "/name"), if boolean(version, "/storage") { "(storage)" } else { "" })
    };
    let mut served = Vec::from_iter(list(crd, "/spec/versions").iter().filter(|it| boolean(it, "/served")).map(label));
    served.sort_unstable();
    served.join(",")
}
