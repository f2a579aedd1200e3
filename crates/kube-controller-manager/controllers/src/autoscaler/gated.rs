//! The conditions behind the HPAScaleToZero and HPAGeneration gates.
//!
//! `ScaledToZero` distinguishes a target that the autoscaler scaled to zero from one that a user did, which pauses
//! autoscaling. It is stored before the target is scaled to zero: in the other order, a failed status write would pause
//! the autoscaler permanently.

use std::time::Duration;

use features::Gate;
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;

use super::HpaSync;

const SCALED_TO_ZERO: &str = "ScaledToZero";
/// How long to wait for the stored condition to reach the informer cache.
const CONDITION_CACHE_DELAY: Duration = Duration::from_secs(1);

fn is_scaled_to_zero(hpa: &HorizontalPodAutoscaler) -> bool {
    let mut conditions = hpa.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == SCALED_TO_ZERO && condition.status == "True")
}

impl HpaSync<'_> {
    /// Returns whether a target without replicas is left alone.
    pub(super) fn is_paused(&self, min_replicas: i32) -> bool {
        if self.features.is_on(Gate::HPAScaleToZero) { !is_scaled_to_zero(self.hpa) } else { min_replicas != 0 }
    }

    /// Returns whether the target may be scaled to zero now. If not, it sets the condition and asks for another sync.
    pub(super) fn prepare_scale_to_zero(&mut self) -> bool {
        if !self.features.is_on(Gate::HPAScaleToZero) {
            return true;
        }
        self.set_condition(SCALED_TO_ZERO, true, SCALED_TO_ZERO, "the HPA controller scaled the workload to zero");
        if !is_scaled_to_zero(self.hpa) {
            self.plan.requeue(CONDITION_CACHE_DELAY);
        }
        is_scaled_to_zero(self.hpa)
    }

    /// Resets the condition if the target has replicas and keeps some, also after a user scaled it up.
    pub(super) fn reset_scaled_to_zero(&mut self, rescaled: Option<i32>) {
        if self.set_conditions.contains(&SCALED_TO_ZERO) || rescaled.unwrap_or(self.observed.scale.wanted) == 0 {
            return;
        }
        if !self.features.is_on(Gate::HPAScaleToZero) {
            let conditions = self.updated.status.iter_mut().filter_map(|status| status.conditions.as_mut());
            conditions.for_each(|all| all.retain(|condition| condition.type_ != SCALED_TO_ZERO));
        } else if rescaled.is_some() || is_scaled_to_zero(self.hpa) {
            let message = "the HPA controller did not scale the workload to zero";
            self.set_condition(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }

    /// Returns whether the status must be written.
    ///
    /// A condition that is stored without a generation causes no write, because the API server drops the field if its
    /// own gate is off.
    pub(super) fn has_status_changed(&self) -> bool {
        let mut status = self.updated.status.clone();
        let stored = self.hpa.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let wanted = status.iter_mut().flat_map(|status| status.conditions.iter_mut().flatten());
        for (wanted, stored) in wanted.zip(stored) {
            wanted.observed_generation = stored.observed_generation.and(wanted.observed_generation);
        }
        status != self.hpa.status
    }
}

#[cfg(test)]
mod tests {
    use features::{Features, Version};
    use serde_json::{Value, json};

    use super::super::{CpuWarmUp, CustomMetrics, Observed, Scale, ScaleHistory, Usage, Values, plan};
    use super::*;
    use crate::testing::{at, object, status};

    /// An autoscaler with a target of one queued job per pod.
    struct Fixture {
        hpa: Value,
        replicas: i32,
        features: Features,
    }

    impl Fixture {
        fn new(replicas: i32) -> Self {
            let target = json!({"type": "AverageValue", "averageValue": "1"});
            let metrics = json!([{"type": "External", "external": {"metric": {"name": "jobs"}, "target": target}}]);
            let spec = json!({"minReplicas": 0, "maxReplicas": 4, "metrics": metrics});
            let hpa = json!({"metadata": {"generation": 1}, "spec": spec});
            Self { hpa, replicas, features: Features::of(Version::V1_37) }
        }

        /// Runs one sync, and returns whether it wrote the status.
        fn sync(&mut self, jobs: i64) -> bool {
            let cached = self.hpa.clone();
            let observed = Observed {
                scale: &Scale { wanted: self.replicas, current: self.replicas },
                pods: &[],
                usage: &Ok(Usage::new()),
                custom: &CustomMetrics::from([(0, Ok(Values::One(jobs * 1000)))]),
                tolerance: 0.1,
                warm_up: CpuWarmUp::default(),
                selector: "app=web",
                selecting_hpas: &[],
                update_error: None,
            };
            let decision =
                plan(self.features, &object(cached), &observed, &mut ScaleHistory::new(Duration::ZERO), at(9));
            self.replicas = decision.replicas.unwrap_or(self.replicas);
            status(&decision.plan).map(|status| self.hpa["status"] = status).is_some()
        }

        fn condition(&self, type_: &str) -> &Value {
            let all = self.hpa["status"]["conditions"].as_array().expect("conditions");
            all.iter().find(|condition| condition["type"] == type_).unwrap_or(&Value::Null)
        }

        fn replicas_after(&mut self, jobs: i64) -> i32 {
            self.sync(jobs);
            self.replicas
        }
    }

    #[test]
    fn the_condition_is_stored_before_the_target_is_scaled_to_zero() {
        let mut fixture = Fixture::new(2);
        assert_eq!(fixture.replicas_after(0), 2);
        assert_eq!(fixture.condition(SCALED_TO_ZERO)["status"], "True");
        assert_eq!([0, 0, 3].map(|jobs| fixture.replicas_after(jobs)), [0, 0, 3]);
        assert_eq!(fixture.condition(SCALED_TO_ZERO)["status"], "False");
    }

    #[test]
    fn a_manual_scale_to_zero_pauses_the_autoscaler() {
        let mut fixture = Fixture::new(1);
        assert_eq!([0, 0].map(|jobs| fixture.replicas_after(jobs)), [1, 0]);
        fixture.replicas = 2;
        assert_eq!(fixture.replicas_after(2), 2);
        fixture.replicas = 0;
        assert_eq!(fixture.replicas_after(3), 0);
        assert_eq!(fixture.condition("ScalingActive")["reason"], "ScalingDisabled");
    }

    #[test]
    fn raising_min_replicas_leaves_zero() {
        let mut fixture = Fixture::new(1);
        assert_eq!([0, 0].map(|jobs| fixture.replicas_after(jobs)), [1, 0]);
        fixture.hpa["spec"]["minReplicas"] = 2.into();
        assert_eq!(fixture.replicas_after(0), 2);
    }

    #[test]
    fn conditions_have_the_generation_that_they_were_set_for() {
        let mut fixture = Fixture::new(2);
        assert_eq!([fixture.sync(2), fixture.sync(2)], [true, false]);
        (fixture.hpa["metadata"]["generation"], fixture.replicas) = (2.into(), 0);
        assert_eq!([fixture.sync(2), fixture.sync(2)], [true, false]);
        let generations = |fixture: &Fixture| {
            ["ScalingActive", "ScalingLimited"].map(|it| fixture.condition(it)["observedGeneration"].as_i64())
        };
        assert_eq!(generations(&fixture), [Some(2), Some(1)]);
        (fixture.features, fixture.replicas) = (Features::DEFAULT, 2);
        assert_eq!([fixture.sync(2), fixture.sync(2)], [true, false]);
        assert_eq!(generations(&fixture), [None, None]);
    }
}
