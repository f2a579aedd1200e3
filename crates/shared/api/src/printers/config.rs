//! Namespaces, ComponentStatuses, ConfigMaps, Secrets and ResourceQuotas.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{age, age_column, column, list, map, map_len, printer, text};
use crate::meta;
use crate::quantity::Quantity;
use crate::table::Printer;

pub fn namespace() -> Printer {
    let columns = vec![column("Status", "string", "The status of the namespace"), age_column()];
    printer(columns, |object| vec![meta::name(object).into(), text(object, "/status/phase").into(), age(object)])
}

pub fn component_status() -> Printer {
    let columns = vec![
        column("Status", "string", "Whether the component is healthy."),
        column("Message", "string", "The message of the component's health check."),
        column("Error", "string", "The error of the component's health check."),
    ];
    printer(columns, |component| {
        let healthy = list(component, "/conditions").iter().find(|condition| condition["type"] == "Healthy");
        let of = |field: &str| healthy.and_then(|condition| condition[field].as_str()).unwrap_or_default().to_owned();
        let status = match of("status").as_str() {
            "True" => "Healthy",
            "False" => "Unhealthy",
            _ => "Unknown",
        };
        vec![meta::name(component).into(), status.into(), of("message").into(), of("error").into()]
    })
}

pub fn config_map() -> Printer {
    printer(vec![column("Data", "string", "The number of entries."), age_column()], |object| {
        let entries = map_len(object, "/data") + map_len(object, "/binaryData");
        vec![meta::name(object).into(), entries.into(), age(object)]
    })
}

pub fn secret() -> Printer {
    let columns = vec![
        column("Type", "string", "Used to facilitate programmatic handling of secret data."),
        column("Data", "string", "The number of entries."),
        age_column(),
    ];
    printer(columns, |object| {
        vec![meta::name(object).into(), text(object, "/type").into(), map_len(object, "/data").into(), age(object)]
    })
}

pub fn resource_quota() -> Printer {
    let columns = vec![
        column("Request", "string", "Request represents a minimum amount of cpu/memory that a container may consume."),
        column("Limit", "string", "Limits control the maximum amount of cpu/memory that a container may use."),
        age_column(),
    ];
    printer(columns, |object| {
        let (limits, requests): (BTreeMap<&String, &Value>, BTreeMap<_, _>) =
            map(object, "/status/hard").into_iter().flatten().partition(|(name, _)| name.starts_with("limits."));
        let used = |name: &str| map(object, "/status/used").and_then(|used| used.get(name));
        let line = |hard: BTreeMap<&String, &Value>| {
            let parts =
                hard.into_iter().map(|(name, hard)| format!("{name}: {}/{}", amount(used(name)), amount(Some(hard))));
            parts.collect::<Vec<_>>().join(", ")
        };
        vec![meta::name(object).into(), line(requests).into(), line(limits).into(), age(object)]
    })
}

fn amount(value: Option<&Value>) -> String {
    let parsed = value.and_then(Value::as_str).and_then(|text| text.parse::<Quantity>().ok());
    parsed.unwrap_or(Quantity::ZERO).to_string()
}
