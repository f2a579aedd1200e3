//! DefaultTolerationSeconds: lets a pod stay on an unreachable or not-ready node for a limited time, unless it has its
//! own tolerations.

use api::ApiError;
use serde_json::{Value, json};

use crate::operation::Operation;
use crate::plugin::Attributes;

const TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

pub async fn admit(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    // This also runs on update, because a manifest that is applied again lacks the tolerations added here.
    if a.is(Operation::Create, "pods") || a.is(Operation::Update, "pods") {
        let flags = &a.flags;
        add(object, [flags.default_not_ready_toleration_seconds, flags.default_unreachable_toleration_seconds]);
    }
    Ok(())
}

fn add(pod: &mut Value, seconds: [i64; 2]) {
    let given: Vec<Value> = pod["spec"].get("tolerations").and_then(Value::as_array).cloned().unwrap_or_default();
    let covered = |taint: &str| {
        given.iter().any(|t| {
            let text = |f: &str| t.get(f).and_then(Value::as_str).unwrap_or_default();
            ["", taint].contains(&text("key")) && matches!(text("effect"), "" | "NoExecute")
        })
    };
    let added: Vec<Value> = TAINTS
        .iter()
        .zip(seconds)
.filter(|(taint, _)| !covered(taint))
        .map(|(taint, seconds)| json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}))
        .collect();
    if !added.is_empty() && pod.get("spec").is_some_and(Value::is_object) {
        pod["spec"]["tolerations"] = given.into_iter().chain(added).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(tolerations: Value, expected: usize) {
        let mut pod = json!({"spec": {"tolerations": tolerations}});
        add(&mut pod, [300; 2]);
        assert_eq!(pod["spec"]["tolerations"].as_array().map_or(0, Vec::len), expected);
    }

    #[test]
    fn tolerations() {
        check(json!([]), 2);
        check(json!([{"key": "*", "operator": "Exists"}]), 3);
        check(json!([{"key": TAINTS[0], "operator": "Exists"}]), 2);
        check(json!([{"operator": "Exists"}]), 1);
        check(json!([{"key": TAINTS[0], "operator": "Exists", "effect": "NoSchedule"}]), 3);
    }
}
