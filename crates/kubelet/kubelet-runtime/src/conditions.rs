//! Readiness conditions that the container runtime reports.

pub fn not_ready_reasons(conditions: &[cri::v1::RuntimeCondition]) -> Vec<String> {
    let name = |type_: &str| if type_ == "NetworkReady" { "container runtime network" } else { "container runtime" };
    let bad = conditions.iter().filter(|c| !c.status && matches!(c.r#type.as_str(), "RuntimeReady" | "NetworkReady"));
    bad.map(|c| {
        format!("{} not ready: {}={} reason:{} message:{}", name(&c.r#type), c.r#type, c.status, c.reason, c.message)
    })
    .collect()
}
