//! HorizontalPodAutoscaler in `autoscaling/v2`.

use features::{Features, Gate};
use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscaler,
    HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus, MetricSpec, MetricTarget, ResourceMetricSource,
};

use super::reset_spec_or_status;
use crate::defaults::fill;
use crate::strategy::{Context, Erased, Strategy};
use crate::validation::{
    Error, ErrorList, Path, items, maybe_non_negative, metric, non_negative, reference, resources, spec, status,
    supported, text,
};

const TARGET_UTILIZATION: i32 = 80;
const MAX_WINDOW_SECONDS: i32 = 3600;
const MAX_PERIOD_SECONDS: i32 = 1800;

pub type Rules = GatedRules<false, false>;

/// The parameters are the HPAScaleToZero and HPAGeneration gates.
pub struct GatedRules<const SCALE_TO_ZERO: bool, const GENERATION: bool>;

impl<const SCALE_TO_ZERO: bool, const GENERATION: bool> Strategy for GatedRules<SCALE_TO_ZERO, GENERATION> {
    type Object = HorizontalPodAutoscaler;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = GENERATION;

    fn default(&self, object: &mut HorizontalPodAutoscaler) {
        fill(&mut object.spec.min_replicas, 1);
        if object.spec.metrics.as_ref().is_none_or(Vec::is_empty) {
            object.spec.metrics = Some(vec![default_cpu_metric()]);
        }
        if let Some(behavior) = &mut object.spec.behavior {
            let up = behavior.scale_up.get_or_insert_default();
            fill(&mut up.stabilization_window_seconds, 0);
            default_scaling_rules(up, &[("Pods", 4), ("Percent", 100)]);
            default_scaling_rules(behavior.scale_down.get_or_insert_default(), &[("Percent", 100)]);
        }
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut HorizontalPodAutoscaler, _ctx: &Context) {
        object.status = Some(HorizontalPodAutoscalerStatus::default());
    }

    fn prepare_update(&self, new: &mut HorizontalPodAutoscaler, old: &HorizontalPodAutoscaler, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &HorizontalPodAutoscaler, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec, if SCALE_TO_ZERO { 0 } else { 1 }, &mut errs);
        errs
    }

    fn validate_update(
        &self,
        new: &HorizontalPodAutoscaler,
        _old: &HorizontalPodAutoscaler,
        ctx: &Context,
    ) -> ErrorList {
        if !ctx.status {
            return self.validate_create(new, ctx);
        }
        let (s, mut errs) = (new.status.clone().unwrap_or_default(), ErrorList::new());
        maybe_non_negative(s.current_replicas, &status().child("currentReplicas"), &mut errs);
        non_negative(s.desired_replicas, &status().child("desiredReplicas"), &mut errs);
        errs
    }
}

pub(super) fn strategy_for_gates(features: Features) -> &'static dyn Erased {
    match (features.is_on(Gate::HPAScaleToZero), features.is_on(Gate::HPAGeneration)) {
        (false, false) => &GatedRules::<false, false>,
        (false, true) => &GatedRules::<false, true>,
        (true, false) => &GatedRules::<true, false>,
        (true, true) => &GatedRules::<true, true>,
    }
}

fn default_cpu_metric() -> MetricSpec {
    let target = MetricTarget {
        type_: "Utilization".to_owned(),
        average_utilization: Some(TARGET_UTILIZATION),
        ..MetricTarget::default()
    };
    MetricSpec {
        type_: "Resource".to_owned(),
        resource: Some(ResourceMetricSource { name: "cpu".to_owned(), target }),
        ..MetricSpec::default()
    }
}

fn default_scaling_rules(rules: &mut HPAScalingRules, policies: &[(&str, i32)]) {
    fill(&mut rules.select_policy, "Max".to_owned());
    if rules.policies.is_none() {
        let policy = |(kind, value): &(&str, i32)| HPAScalingPolicy {
            type_: (*kind).to_owned(),
            value: *value,
            period_seconds: 15,
        };
        rules.policies = Some(policies.iter().map(policy).collect());
    }
}

fn validate(s: &HorizontalPodAutoscalerSpec, lowest_min_replicas: i32, errs: &mut ErrorList) {
    let (min, max) = (s.min_replicas.unwrap_or(1), s.max_replicas);
    let scales_to_zero = s.metrics.iter().flatten().any(|m| matches!(m.type_.as_str(), "Object" | "External"));
    if min < lowest_min_replicas {
        let detail = format!("must be greater than or equal to {lowest_min_replicas}");
        errs.push(Error::invalid(&spec().child("minReplicas"), min, &detail));
    }
    if min == 0 && !scales_to_zero {
        let detail = "must specify at least one Object or External metric to support scaling to zero replicas";
        errs.push(Error::forbidden(&spec().child("metrics"), detail));
    }
    if max < 1 {
        errs.push(Error::invalid(&spec().child("maxReplicas"), max, "must be greater than 0"));
    }
    if max < min {
        let detail = "must be greater than or equal to `minReplicas`";
        errs.push(Error::invalid(&spec().child("maxReplicas"), max, detail));
    }
    validate_scale_target(&s.scale_target_ref, &spec().child("scaleTargetRef"), errs);
    for (path, m) in items(&s.metrics, &spec().child("metrics")) {
        metric::metric(m, &path, errs);
    }
    if let Some(behavior) = &s.behavior {
        for (rules, field) in [(&behavior.scale_up, "behavior.scaleUp"), (&behavior.scale_down, "behavior.scaleDown")] {
            rules.iter().for_each(|rules| validate_scaling_rules(rules, &spec().child(field), errs));
        }
    }
}

fn validate_scale_target(r: &CrossVersionObjectReference, path: &Path, errs: &mut ErrorList) {
    reference::kind_and_name(&r.kind, &r.name, path, errs);
    reference::api_version(text(&r.api_version), path, errs);
    // No other kind of the core group has a scale subresource.
    let version = text(&r.api_version);
    if r.kind != "ReplicationController" && version.split_once('/').is_none_or(|(group, _)| group.is_empty()) {
        errs.push(Error::invalid(&path.child("apiVersion"), version, "apiVersion must specify API group"));
    }
}

fn validate_scaling_rules(rules: &HPAScalingRules, path: &Path, errs: &mut ErrorList) {
    if let Some(seconds) = rules.stabilization_window_seconds {
        let at = path.child("stabilizationWindowSeconds");
        if seconds < 0 {
            errs.push(Error::invalid(&at, seconds, "must be greater than or equal to zero"));
        }
        if seconds > MAX_WINDOW_SECONDS {
            errs.push(Error::invalid(&at, seconds, &format!("must be less than or equal to {MAX_WINDOW_SECONDS}")));
        }
    }
    if let Some(policy) = &rules.select_policy {
        supported(policy, &["Disabled", "Max", "Min"], &path.child("selectPolicy"), errs);
    }
    if let Some(tolerance) = &rules.tolerance {
        resources::quantity("", tolerance, &path.child("tolerance"), errs);
    }
    validate_policies(rules, path, errs);
}

fn validate_policies(rules: &HPAScalingRules, path: &Path, errs: &mut ErrorList) {
    let at = path.child("policies");
    if rules.policies.as_ref().is_some_and(Vec::is_empty) {
        errs.push(Error::required(&at, "must specify at least one Policy"));
    }
    for (path, p) in items(&rules.policies, &at) {
        supported(&p.type_, &["Percent", "Pods"], &path.child("type"), errs);
        if p.value <= 0 {
            errs.push(Error::invalid(&path.child("value"), p.value, "must be greater than zero"));
        }
        if p.period_seconds <= 0 {
            errs.push(Error::invalid(&path.child("periodSeconds"), p.period_seconds, "must be greater than zero"));
        } else if p.period_seconds > MAX_PERIOD_SECONDS {
            let detail = format!("must be less than or equal to {MAX_PERIOD_SECONDS}");
            errs.push(Error::invalid(&path.child("periodSeconds"), p.period_seconds, &detail));
        }
    }
}
