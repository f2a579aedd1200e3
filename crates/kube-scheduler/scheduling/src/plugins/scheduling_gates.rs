//! SchedulingGates: a pod with gates does not enter the queue until the last is removed.

use crate::event::Event;
use crate::framework::Plugin;
use crate::pod::PodInfo;
use crate::rejection::Rejection;

pub struct SchedulingGates;

impl Plugin for SchedulingGates {
    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        if pod.gates.is_empty() {
            return Ok(());
        }
        Err(Rejection::unresolvable(format!("waiting for scheduling gates: [{}]", pod.gates.join(" "))))
    }

    /// No cluster event helps, because only an update of the pod removes its gates.
    fn queueing_hint(&self, _pod: &PodInfo, _event: Event<'_>) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod;
    use serde_json::json;

    #[test]
    fn gates_hold_a_pod_back() {
        let check = |gates: serde_json::Value, expected: Option<&str>| {
            let pod = pod("p", json!({"spec": {"schedulingGates": gates}}));
            let got = SchedulingGates.pre_enqueue(&pod).err().map(|r| r.to_string());
            assert_eq!(got.as_deref(), expected);
        };
        check(json!([]), None);
        check(json!([{"name": "a"}, {"name": "b"}]), Some("waiting for scheduling gates: [a b]"));
    }
}
