//! The table columns of APIServices.

use serde_json::Value;

use super::{age, age_column, column, condition, printer, text};
use crate::meta;
use crate::table::Printer;

pub fn api_service() -> Printer {
    let columns = vec![
        column("Service", "string", "The reference to the service that hosts this API endpoint."),
        column("Available", "string", "Whether this service is available."),
        age_column(),
    ];
    printer(columns, |object| {
        vec![meta::name(object).into(), service(object).into(), available(object).into(), age(object)]
    })
}

fn service(object: &Value) -> String {
    match object.pointer("/spec/service") {
        Some(service) if !service.is_null() => format!("{}/{}", text(service, "/namespace"), text(service, "/name")),
        _ => "Local".to_owned(),
    }
}

fn available(object: &Value) -> String {
    match condition(object, "Available") {
        Some(condition) if text(condition, "/status") == "True" => "True".to_owned(),
        Some(condition) => format!("{} ({})", text(condition, "/status"), text(condition, "/reason")),
        None => "Unknown".to_owned(),
    }
}
