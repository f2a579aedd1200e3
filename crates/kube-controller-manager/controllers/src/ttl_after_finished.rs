//! Deletes finished Jobs once their `ttlSecondsAfterFinished` has passed.

use k8s_openapi::api::batch::v1::Job;

use crate::job::finished_condition;
use crate::meta::{Meta, after_seconds};
use crate::metrics::TTL_DELAY;
use crate::plan::{Op, Plan, Propagation, reference};

pub fn plan(job: &Job, now: jiff::Timestamp) -> Plan {
    let ttl = job.spec.as_ref().and_then(|spec| spec.ttl_seconds_after_finished);
    let finished = finished_condition(job).and_then(|condition| condition.last_transition_time.as_ref());
    let (Some(ttl), Some(finished), false) = (ttl, finished, job.deleting()) else { return Plan::default() };
    let expires = after_seconds(finished.0, i64::from(ttl));
    let mut plan = Plan::when_due(expires, now, || {
        Op::delete_unchanged(job).propagation(Propagation::Foreground).with_samples([TTL_DELAY.elapsed(expires, now)])
    });
    plan.warn_of_wrong_clock(&reference(job), "ttlSecondsAfterFinished", finished.0, now);
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn a_job_is_deleted_when_its_ttl_expires() {
        let check = |ttl: Value, condition: &str, deletes: usize, again: Option<u64>| {
            let conditions = json!([{"type": condition, "status": "True", "lastTransitionTime": at(100).to_string()}]);
            let job =
                json!({"spec": {"template": {}, "ttlSecondsAfterFinished": ttl}, "status": {"conditions": conditions}});
            let plan = plan(&object(job), at(110));
            assert_eq!((plan.ops.len(), plan.requeue_after.map(|after| after.as_secs())), (deletes, again));
        };
        check(Value::Null, "Complete", 0, None);
        check(json!(0), "FailureTarget", 0, None);
        check(json!(15), "Complete", 0, Some(5));
        check(json!(10), "Failed", 1, None);
    }

    #[test]
    fn a_job_that_finished_in_the_future_is_kept_with_a_warning() {
        let conditions = json!([{"type": "Complete", "status": "True", "lastTransitionTime": at(9000).to_string()}]);
        let job = json!({"spec": {"template": {}, "ttlSecondsAfterFinished": 1}, "status": {"conditions": conditions}});
        let plan = plan(&object(job), at(110));
        assert!(plan.ops.is_empty() && crate::testing::event_lines(&plan)[0].starts_with("ClockSkew"));
    }
}
