//! HorizontalPodAutoscalers.

use serde_json::Value;

use super::{NONE, UNKNOWN, UNSET, age, age_column, column, int_or_string, list, number, printer, text};
use crate::conversion::autoscaling::to_storage;
use crate::meta;
use crate::table::{CellSource, Column, Printer};

const METRICS_SHOWN: usize = 2;

pub fn scale(of_custom: bool) -> Printer {
    let columns = vec![
        column("Desired", "integer", "The desired number of replicas."),
        column("Available", "integer", "The observed number of replicas."),
        Column { kind: if of_custom { "date" } else { "string" }.into(), ..age_column() },
    ];
    printer(columns, |scale| {
        vec![
            meta::name(scale).into(),
            number(scale, "/spec/replicas").into(),
            number(scale, "/status/replicas").into(),
            age(scale),
        ]
    })
}

pub fn horizontal_pod_autoscaler() -> Printer {
    let columns = vec![
        column("Reference", "string", "The resource to scale."),
        column("Targets", "string", "The current and target values of the scaling metrics."),
        column("MinPods", "string", "The lower limit for the number of replicas."),
        column("MaxPods", "string", "The upper limit for the number of replicas."),
        column("Replicas", "string", "The current number of replicas."),
        age_column(),
    ];
    printer(columns, |scaler| {
        let target = |field: &str| text(scaler, &format!("/spec/scaleTargetRef/{field}"));
        vec![
            meta::name(scaler).into(),
            format!("{}/{}", target("kind"), target("name")).into(),
            metrics(scaler).into(),
            int_or_string(scaler, "/spec/minReplicas", UNSET).into(),
            number(scaler, "/spec/maxReplicas").into(),
            number(scaler, "/status/currentReplicas").into(),
            age(scaler),
        ]
    })
}

/// Returns the printer for `autoscaling/v1`, which has the same columns as v2.
pub fn horizontal_pod_autoscaler_v1() -> Printer {
    let v2 = horizontal_pod_autoscaler();
    let cells = CellSource::Builtin(|scaler| horizontal_pod_autoscaler().cells.of(&to_storage(scaler.clone())));
    Printer { cells, ..v2 }
}

fn metrics(scaler: &Value) -> String {
    let wanted = list(scaler, "/spec/metrics");
    if wanted.is_empty() {
        return NONE.to_owned();
    }
    let current = list(scaler, "/status/currentMetrics");
    let shown: Vec<String> =
        wanted.iter().take(METRICS_SHOWN).enumerate().map(|(i, m)| metric(m, current.get(i))).collect();
    let shown = shown.join(", ");
    match wanted.len().checked_sub(METRICS_SHOWN) {
        Some(more) if more > 0 => format!("{shown} + {more} more..."),
        _ => shown,
    }
}

/// Formats a metric's current and target values, such as `cpu: 10%/80%`, `3/5` or `3/5 (avg)`.
fn metric(wanted: &Value, current: Option<&Value>) -> String {
    let (part, named) = match text(wanted, "/type") {
        "Resource" => ("resource", true),
        "ContainerResource" => ("containerResource", true),
        "Pods" => ("pods", false),
        "Object" => ("object", false),
        "External" => ("external", false),
        _ => return "<unknown type>".to_owned(),
    };
    let target = |field: &str| wanted.pointer(&format!("/{part}/target/{field}")).map(|_| field.to_owned());
    let Some(field) = ["averageValue", if named { "averageUtilization" } else { "value" }].into_iter().find_map(target)
    else {
        return UNKNOWN.to_owned();
    };
    let unit = if field == "averageUtilization" { "%" } else { "" };
    let have = current.map_or(UNKNOWN.to_owned(), |c| int_or_string(c, &format!("/{part}/current/{field}"), UNKNOWN));
    let have = if have == UNKNOWN { have } else { format!("{have}{unit}") };
    let want = int_or_string(wanted, &format!("/{part}/target/{field}"), UNKNOWN);
    let name = if named { format!("{}: ", text(wanted, &format!("/{part}/name"))) } else { String::new() };
    let average = if field == "averageValue" && matches!(part, "object" | "external") { " (avg)" } else { "" };
    format!("{name}{have}/{want}{unit}{average}")
}
