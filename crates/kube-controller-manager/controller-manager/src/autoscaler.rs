//! The IO of the HorizontalPodAutoscaler controller: fetches metrics and updates the target's scale. Metrics cannot be
//! watched, so each HPA is synced periodically.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::quantity::Quantity;
use api::selector::{Operator, Selector};
use client::kube;
use client::queue::Outcome;
use client::{Change, Key};
use controllers::Kind;
use controllers::autoscaler::replicas::{CpuWarmUp, UsageSample};
use controllers::autoscaler::{
    CustomMetrics, Observed, Scale, ScaleHistory, Usage, Values, action_label, plan, scale_unreadable,
};
use controllers::meta::Meta;
use controllers::metrics::{AUTOSCALING_DURATION, COMPUTATION_DURATION, HPA_RECONCILIATIONS, Sample};
use controllers::plan::{EventType, Plan, Target, Verb};
use features::{Features, Gate};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler, MetricIdentifier};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::Value;

use crate::executor::Executor;
use crate::informers::{Caches, Informers};
use crate::label_index::LabelIndex;
use crate::request::{self, error_message};
use crate::samples::SampleRecorder;
use crate::scale;
use crate::work::{Clock, WorkQueue};

const RESOURCE_METRICS_API: &str = "/apis/metrics.k8s.io/v1beta1";
const CUSTOM_METRICS_API: &str = "/apis/custom.metrics.k8s.io";
const EXTERNAL_METRICS_API: &str = "/apis/external.metrics.k8s.io/v1beta1";

pub struct HpaController {
    pub executor: Executor,
    pub caches: Caches,
    pub labels: LabelIndex,
    pub period: Duration,
    pub tolerance: f64,
    pub warm_up: CpuWarmUp,
    pub down_window: Duration,
    pub samples: SampleRecorder,
    pub clock: Clock,
    pub features: Features,
    pub known: Mutex<HashMap<Key, HpaState>>,
}

/// The state of one HPA that is kept between syncs.
pub struct HpaState {
    history: ScaleHistory,
    selector: Selector,
}

/// Ignores status changes: a sync right after one would see the same metrics, and repeat the scale-up.
pub fn enqueue_on_change(informers: &mut Informers, work: &WorkQueue) {
    let work = work.clone();
    informers.autoscalers.on_change(move |change| {
        if !matches!(change, Change::Updated { old, new } if old.spec == new.spec) {
            work.add(Key::of(change.object().as_ref()));
        }
    });
}

impl HpaController {
    pub async fn sync(self: Arc<Self>, key: Key) -> Outcome {
        let Some(hpa) = self.caches.autoscalers.get(&key).filter(|hpa| !hpa.deleting()) else {
            self.known.lock().remove(&key);
            return Outcome::Done;
        };
        let started = Instant::now();
        let (plan, action) = match self.read_scale(&hpa).await {
            Ok((target, scale)) => match self.plan_and_scale(&key, &hpa, &target, scale).await {
                Some(decided) => decided,
                None => return Outcome::Retry,
            },
            Err(why) => (scale_unreadable(self.features, &hpa, &why, (self.clock)()), "none"),
        };
        let failed = self.executor.execute(&plan).await.error.is_some();
        let has_problem = failed || plan.events.iter().any(|event| event.kind == EventType::Warning);
        let has_selector_error = plan.events.iter().any(|event| event.reason.contains("Selector"));
        let error = match (has_selector_error, has_problem) {
            (true, _) => "spec",
            (_, true) => "internal",
            _ => "none",
        };
        for sample in [HPA_RECONCILIATIONS.of(1), AUTOSCALING_DURATION.of(started.elapsed().as_secs_f64())] {
            self.samples.record(&sample.with("action", action).with("error", error));
        }
        // An autoscaler whose status cannot be written is not synced more often than usual.
        Outcome::After(plan.requeue_after.filter(|_| !failed).map_or(self.period, |after| after.min(self.period)))
    }

    /// Plans and updates the scale. Returns the plan for the status and the `action` label, or `None` after a conflict.
    async fn plan_and_scale(
        &self,
        key: &Key,
        hpa: &HorizontalPodAutoscaler,
        target: &Target,
        mut scale: Value,
    ) -> Option<(Plan, &'static str)> {
        let number = |value: &Value| value["replicas"].as_i64().and_then(|n| i32::try_from(n).ok()).unwrap_or_default();
        let read = Scale { wanted: number(&scale["spec"]), current: number(&scale["status"]) };
        let selector = &scale["status"]["selector"].as_str().unwrap_or_default().to_owned();
        let (pods, selecting_hpas, before) = self.select_pods(key, selector);
        let (usage, custom, took) = &self.fetch_metrics(hpa, selector).await;
        let (pods, selecting_hpas, tolerance, warm_up) = (&pods, &selecting_hpas, self.tolerance, self.warm_up);
        let observed = Observed {
            scale: &read,
            pods,
            usage,
            custom,
            tolerance,
            warm_up,
            selector,
            selecting_hpas,
            update_error: None,
        };
        let (mut history, now) = (before.clone(), (self.clock)());
        let mut decision = plan(self.features, hpa, &observed, &mut history, now);
        if let Some(replicas) = decision.replicas {
            if replicas == 0 && self.features.is_on(Gate::HPAScaleToZero) && !self.is_cache_current(hpa).await {
                return None;
            }
            scale["spec"]["replicas"] = replicas.into();
            match self.update_scale(target, scale).await {
                Ok(()) => {}
                Err(kube::Error::Api(status)) if status.code == 409 => return None,
                Err(error) => {
                    history = before;
                    let refused = Observed { update_error: Some(&error_message(&error)), ..observed };
                    decision = plan(self.features, hpa, &refused, &mut history, now);
                }
            }
        }
        self.known.lock().entry(key.clone()).and_modify(|known| known.history = history);
        for (counted, took) in decision.plan.samples.iter().zip(took) {
            self.samples.record(counted);
            self.samples
                .record(&Sample { labels: counted.labels.clone(), ..COMPUTATION_DURATION.of(took.as_secs_f64()) });
        }
        Some((decision.plan, action_label(read.wanted, decision.replicas.unwrap_or(read.wanted))))
    }

    /// Returns whether the cached autoscaler, and so its ScaledToZero condition, is what the API server has stored.
    async fn is_cache_current(&self, hpa: &HorizontalPodAutoscaler) -> bool {
        let stored = self.get(&request::path(&Target::of(hpa), None)).await;
        stored.is_ok_and(|stored| {
            stored["metadata"]["resourceVersion"].as_str() == hpa.metadata.resource_version.as_deref()
        })
    }

    /// Returns the HPA's pods, all HPAs that select any of them, and its recommendation history.
    fn select_pods(&self, key: &Key, selector: &str) -> (Vec<Arc<Pod>>, Vec<String>, ScaleHistory) {
        // An empty or invalid selector matches no pods.
        let selector =
            Selector::parse(selector).ok().filter(|_| !selector.is_empty()).unwrap_or_else(Selector::nothing);
        let selects = |selector: &Selector, pod: &Pod| selector.matches_opt(pod.meta().labels.as_ref());
        let required = selector.requirements().iter().filter_map(|term| match (term.operator, &term.values[..]) {
            (Operator::Equals | Operator::DoubleEquals | Operator::In, [value]) => Some((&term.key, value)),
            _ => None,
        });
        let mut pods = self.labels.candidate_pods(&key.namespace, required);
        pods.retain(|pod| selects(&selector, pod));
        let mut all = self.known.lock();
        let history = all.remove(key).map_or_else(|| ScaleHistory::new(self.down_window), |known| known.history);
        all.insert(key.clone(), HpaState { history: history.clone(), selector });
        let near = all.iter().filter(|(other, _)| other.namespace == key.namespace);
        let selecting_hpas = near.filter(|(_, known)| pods.iter().any(|pod| selects(&known.selector, pod)));
        let mut selecting_hpas = Vec::from_iter(selecting_hpas.map(|(other, _)| other.to_string()));
        selecting_hpas.sort();
        (pods, selecting_hpas, history)
    }

    async fn get(&self, path: &str) -> Result<Value, kube::Error> {
        request::read(self.executor.client(), path).await
    }

    async fn update_scale(&self, target: &Target, scale: Value) -> Result<(), kube::Error> {
        let verb = Verb::Update { object: scale, subresource: Some("scale") };
        let request = request::build(target, &verb).map_err(kube::Error::HttpError)?;
        self.executor.client().request::<Value>(request).await.map(drop)
    }

    /// Returns the scale target and its `scale` subresource, or an error message.
    async fn read_scale(&self, hpa: &HorizontalPodAutoscaler) -> Result<(Target, Value), String> {
        let CrossVersionObjectReference { api_version, kind, name } = &hpa.spec.scale_target_ref;
        let kind = scale::resolve_kind(self.executor.client(), api_version.as_deref().unwrap_or("v1"), kind).await?;
        scale::read(self.executor.client(), hpa.namespace(), kind, name).await
    }

    /// Fetches all metrics of an HPA, and returns how long each took.
    async fn fetch_metrics(
        &self,
        hpa: &HorizontalPodAutoscaler,
        pods: &str,
    ) -> (Result<Usage, String>, CustomMetrics, Vec<Duration>) {
        let (namespace, mut usage, mut custom, mut took) = (hpa.namespace(), None, CustomMetrics::new(), Vec::new());
        for (at, metric) in hpa.spec.metrics.iter().flatten().enumerate() {
            let begun = Instant::now();
            match (&metric.pods, &metric.object, &metric.external) {
                (Some(of), ..) => custom.extend([(at, self.fetch_pods_metric(namespace, pods, &of.metric).await)]),
                (_, Some(of), _) => {
                    custom.extend([(at, self.fetch_object_metric(namespace, &of.described_object, &of.metric).await)])
                }
                (.., Some(of)) => custom.extend([(at, self.fetch_external_metric(namespace, &of.metric).await)]),
                _ if usage.is_none() => usage = Some(self.fetch_resource_metrics(namespace, pods).await),
                _ => {}
            }
            took.push(begun.elapsed());
        }
        (usage.unwrap_or(Ok(Usage::new())), custom, took)
    }

    async fn fetch_pods_metric(
        &self,
        namespace: &str,
        pods: &str,
        metric: &MetricIdentifier,
    ) -> Result<Values, String> {
        let base = self.custom_metrics(namespace).await?;
        let (name, pods, only) = (request::escaped(&metric.name), url_encode(pods), encoded_selector(metric)?);
        let list =
            self.list_values(&format!("{base}/pods/*/{name}?labelSelector={pods}&metricLabelSelector={only}")).await?;
        let one = |(item, value): (Value, i64)| Some((item["describedObject"]["name"].as_str()?.to_owned(), value));
        Ok(Values::Pods(list.into_iter().filter_map(one).collect()))
    }

    async fn fetch_object_metric(
        &self,
        namespace: &str,
        object: &CrossVersionObjectReference,
        metric: &MetricIdentifier,
    ) -> Result<Values, String> {
        let version = object.api_version.as_deref().unwrap_or("v1").trim_start_matches('/');
        let (name, only) = (request::escaped(&metric.name), encoded_selector(metric)?);
        // Always use the HPA's own namespace, so that it cannot read the metrics of another.
        let path = if object.kind == "Namespace" && !version.contains('/') {
            format!("{}/metrics/{name}", self.custom_metrics(namespace).await?)
        } else {
            let Kind { plural, group, .. } = scale::resolve_kind(self.executor.client(), version, &object.kind).await?;
            let resource = if group.is_empty() { plural } else { format!("{plural}.{group}").into() };
            format!("{}/{resource}/{}/{name}", self.custom_metrics(namespace).await?, request::escaped(&object.name))
        };
        let list = self.list_values(&format!("{path}?metricLabelSelector={only}")).await?;
        Ok(Values::One(list.first().ok_or("the metrics API returned no value")?.1))
    }

    async fn fetch_external_metric(&self, namespace: &str, metric: &MetricIdentifier) -> Result<Values, String> {
        let (name, only) = (request::escaped(&metric.name), encoded_selector(metric)?);
        let path = format!("{EXTERNAL_METRICS_API}/namespaces/{namespace}/{name}?labelSelector={only}");
        Ok(Values::One(self.list_values(&path).await?.iter().map(|(_, value)| *value).fold(0, i64::saturating_add)))
    }

    /// Returns the path of a namespace in the preferred version of the custom metrics API.
    async fn custom_metrics(&self, namespace: &str) -> Result<String, String> {
        let group = self.get(CUSTOM_METRICS_API).await.map_err(|error| match error {
            kube::Error::Api(status) if status.code == 404 => {
                fetch_error("custom", "no custom metrics API (custom.metrics.k8s.io) registered")
            }
            error => fetch_error("custom", &error_message(&error)),
        })?;
        let version = group["preferredVersion"]["version"].as_str().unwrap_or("v1beta2");
        Ok(format!("{CUSTOM_METRICS_API}/{version}/namespaces/{namespace}"))
    }

    /// Returns the items with their values in milli-units. An empty list is an error.
    async fn list_values(&self, path: &str) -> Result<Vec<(Value, i64)>, String> {
        let api = if path.starts_with(EXTERNAL_METRICS_API) { "external" } else { "custom" };
        let mut list = self.get(path).await.map_err(|error| fetch_error(api, &error_message(&error)))?;
        let items = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
        let value = |item: &Value| {
            let text = item["value"].as_str().map_or_else(|| item["value"].to_string(), str::to_owned);
            text.parse::<Quantity>().ok().map(|value| value.milli_value())
        };
        let items: Vec<_> = items.into_iter().filter_map(|item| value(&item).map(|value| (item, value))).collect();
        if items.is_empty() { Err(format!("no metrics returned from {api} metrics API")) } else { Ok(items) }
    }

    async fn fetch_resource_metrics(&self, namespace: &str, selector: &str) -> Result<Usage, String> {
        let path = format!("{RESOURCE_METRICS_API}/namespaces/{namespace}/pods?labelSelector={}", url_encode(selector));
        self.get(&path).await.map(|list| parse_pod_metrics(&list)).map_err(|error| match error {
            kube::Error::Api(status) if status.code == 404 => {
                "the server could not find the requested resource (get pods.metrics.k8s.io)".to_owned()
            }
            error => error_message(&error),
        })
    }
}

fn fetch_error(api: &str, why: &str) -> String {
    format!("unable to fetch metrics from {api} metrics API: {why}")
}

fn url_encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Returns a metric's label selector, URL-encoded.
fn encoded_selector(metric: &MetricIdentifier) -> Result<String, String> {
    let Some(selector) = &metric.selector else { return Ok(String::new()) };
    Selector::from_label_selector(Some(selector)).map(|s| url_encode(&s.to_string())).map_err(|error| error.to_string())
}

/// Parses a PodMetricsList.
fn parse_pod_metrics(list: &Value) -> Usage {
    let mut usage = Usage::new();
    for pod in list["items"].as_array().into_iter().flatten() {
        let text = |field: &str| pod[field].as_str().unwrap_or_default();
        let at = text("timestamp").parse().unwrap_or_else(|_| Timestamp::now());
        let window = text("window").parse().unwrap_or(SignedDuration::ZERO);
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        for container in pod["containers"].as_array().into_iter().flatten() {
            let of = |(resource, text): (&String, &Value)| {
                let value = text.as_str()?.parse::<Quantity>().ok()?.as_f64();
                Some((resource.clone(), UsageSample { value, at, window }))
            };
            let used = container["usage"].as_object().into_iter().flatten().filter_map(of).collect();
            usage.insert((name.to_owned(), container["name"].as_str().unwrap_or_default().to_owned()), used);
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn metrics_are_read() {
        let used = json!({"cpu": "250000000n", "memory": "1024Ki"});
        let list = json!({"items": [{"metadata": {"name": "p"}, "timestamp": "2026-01-01T00:00:00Z", "window": "15.5s",
            "containers": [{"name": "c", "usage": used}]}]});
        let usage = parse_pod_metrics(&list);
        let container = &usage[&("p".to_owned(), "c".to_owned())];
        assert_eq!((container["cpu"].value, container["memory"].value), (0.25, 1_048_576.0));
        assert_eq!(container["cpu"].window, SignedDuration::from_millis(15_500));
    }

    #[tokio::test]
    async fn no_other_metrics_are_read_than_the_named_of_its_own_namespace() {
        let (executor, asked) = crate::testing::executor(200, json!({"items": [{"value": 1}]}));
        let autoscalers = HpaController {
            labels: LabelIndex::new(&mut Informers::default()),
            executor,
            caches: Informers::default().caches(),
            period: Duration::ZERO,
            tolerance: 0.1,
            warm_up: CpuWarmUp::default(),
            down_window: Duration::ZERO,
            samples: SampleRecorder::register(daemon::health::Health::new().metrics()),
            clock: Arc::new(Timestamp::now),
            features: Features::DEFAULT,
            known: Mutex::default(),
        };
        let other = CrossVersionObjectReference { api_version: None, kind: "Namespace".into(), name: "other".into() };
        let metric = MetricIdentifier { name: "load".into(), selector: None };
        assert!(autoscalers.fetch_object_metric("own", &other, &metric).await.is_ok());
        assert_eq!(
            asked.try_iter().last(),
            Some(format!("GET {CUSTOM_METRICS_API}/v1beta2/namespaces/own/metrics/load"))
        );
        let odd = MetricIdentifier { name: "a_b #c".into(), selector: None };
        assert!(autoscalers.fetch_external_metric("own", &odd).await.is_ok());
        assert_eq!(asked.try_iter().last(), Some(format!("GET {EXTERNAL_METRICS_API}/namespaces/own/a_b%20%23c")));
    }
}
