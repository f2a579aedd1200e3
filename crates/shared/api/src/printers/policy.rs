//! Disruption budgets, priorities and groups of pods.

use super::{age, age_column, boolean, column, condition, int_or_string, number, printer, text, text_or};
use crate::meta;
use crate::table::Printer;

pub fn pod_disruption_budget() -> Printer {
    let columns = vec![
        column("Min Available", "string", "The minimum number of pods that must be available."),
        column("Max Unavailable", "string", "The maximum number of pods that may be unavailable."),
        column("Allowed Disruptions", "integer", "Calculated number of pods that may be disrupted at this time."),
        age_column(),
    ];
    printer(columns, |budget| {
        vec![
            meta::name(budget).into(),
            int_or_string(budget, "/spec/minAvailable", "N/A").into(),
            int_or_string(budget, "/spec/maxUnavailable", "N/A").into(),
            number(budget, "/status/disruptionsAllowed").into(),
            age(budget),
        ]
    })
}

pub fn priority_class() -> Printer {
    let columns = vec![
        column("Value", "integer", "The integer value of this priority class."),
        column("Global-Default", "boolean", "Whether pods without a priority class get this one."),
        age_column(),
        column("PreemptionPolicy", "string", "The policy for preempting pods with lower priority."),
    ];
    printer(columns, |class| {
        vec![
            meta::name(class).into(),
            number(class, "/value").into(),
            boolean(class, "/globalDefault").into(),
            age(class),
            text(class, "/preemptionPolicy").into(),
        ]
    })
}

pub fn pod_group() -> Printer {
    let columns = vec![
        column("Policy", "string", "How the pods of the group are scheduled."),
        column("Workload", "string", "The Workload that the PodGroup was created from."),
        column("Status", "string", "Whether the group has been scheduled."),
        age_column(),
    ];
    printer(columns, |group| {
        let status = condition(group, "PodGroupScheduled").map(|scheduled| text(scheduled, "/status"));
        vec![
            meta::name(group).into(),
            if group.pointer("/spec/schedulingPolicy/gang").is_some() { "Gang" } else { "Basic" }.into(),
            text_or(group, "/spec/podGroupTemplateRef/workload/workloadName", "<none>").into(),
            status.map_or("Pending", |status| if status == "True" { "Scheduled" } else { "Unschedulable" }).into(),
            age(group),
        ]
    })
}
