//! `/metrics/resources`: each pod's requests and limits (KEP-1748).
//!
//! The scheduler does not cache limits, so each scrape lists the pods. Scrapes run one at a time.

use std::fmt::Write as _;

use daemon::health::Health;
use daemon::metrics::{CONTENT_TYPE, escaped};
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, ResourceExt as _};
use scheduling::resources::{self, CPU, EPHEMERAL_STORAGE, MEMORY, Requests};
use tokio::sync::Semaphore;

use crate::informers::UNFINISHED_PODS_SELECTOR;

const METRIC_NAMES: [&str; 2] = ["kube_pod_resource_request", "kube_pod_resource_limit"];

static SCRAPE_LOCK: Semaphore = Semaphore::const_new(1);

pub fn register_handler(health: &Health, pods: Api<Pod>) {
    health.set_fallback_handler(move |path, _| {
        let pods = (path == "/metrics/resources").then(|| pods.clone());
        Box::pin(async move {
            Some(match scrape(&pods?).await {
                Ok(text) => (StatusCode::OK, CONTENT_TYPE, text),
                Err(error) => {
                    (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("failed to list pods: {error}\n"))
                }
            })
        })
    });
}

async fn scrape(pods: &Api<Pod>) -> kube::Result<String> {
    let _permit = SCRAPE_LOCK.acquire().await;
    let mut page = ListParams::default().fields(UNFINISHED_PODS_SELECTOR).limit(500);
    let mut families = METRIC_NAMES.map(|name| format!("# TYPE {name} gauge\n"));
    loop {
        let list = pods.list(&page).await?;
        list.items.into_iter().for_each(|pod| append_samples(pod, &mut families));
        page.continue_token = list.metadata.continue_.filter(|token| !token.is_empty());
        if page.continue_token.is_none() {
            return Ok(families.concat() + "# EOF\n");
        }
    }
}

fn append_samples(mut pod: Pod, families: &mut [String; 2]) {
    // Report the requests in the spec, not the resources that are allocated during a resize.
    pod.status = None;
    let (requests, spec) = (Requests::new(&pod).exact, pod.spec.take().unwrap_or_default());
    let [node, scheduler] =
        [&spec.node_name, &spec.scheduler_name].map(|name| escaped(name.as_deref().unwrap_or_default()));
    let (namespace, name, priority) =
        (pod.namespace().unwrap_or_default(), pod.name_any(), spec.priority.unwrap_or_default());
    let pod_labels = format!(r#"namespace="{namespace}",node="{node}",pod="{name}",priority="{priority}""#);
    for ((metric, family), amounts) in METRIC_NAMES.iter().zip(families).zip([requests, resources::limits(spec)]) {
        for (resource, amount) in amounts.iter().filter(|(_, amount)| *amount != 0) {
            let is_bytes = [MEMORY, EPHEMERAL_STORAGE].contains(&resource) || resource.starts_with("hugepages-");
            let (unit, value) = match resource {
                CPU => ("cores", amount as f64 / 1000.0),
                _ => (if is_bytes { "bytes" } else { "" }, amount as f64),
            };
            let _ = writeln!(
                family,
                r#"{metric}{{{pod_labels},resource="{resource}",scheduler="{scheduler}",unit="{unit}"}} {value}"#
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_resize_shows_at_once() {
        let spec = json!({"containers": [{"name": "c"}], "resources": {"requests": {"cpu": "1"}}});
        let pod = json!({"spec": spec, "status": {"allocatedResources": {"cpu": "2"}}});
        let mut families = <[String; 2]>::default();
        append_samples(serde_json::from_value(pod).expect("a pod"), &mut families);
        assert!(families[0].ends_with("} 1\n"), "{families:?}");
    }

    #[test]
    fn the_overhead_adds_to_the_limits_that_there_are() {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "250m"}, "limits": {"memory": "1Ki"}}});
        let spec = json!({"schedulerName": "a\"b", "containers": [container, container], "overhead": {"cpu": "1", "memory": "2"}});
        let mut families = <[String; 2]>::default();
        append_samples(
            serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).expect("a pod"),
            &mut families,
        );
        assert!(families[0].contains(r#"unit="cores"} 1.5"#), "{families:?}");
        let labels = r#"namespace="",node="",pod="p",priority="0",resource="memory",scheduler="a\"b",unit="bytes""#;
        assert_eq!(families[1], format!("kube_pod_resource_limit{{{labels}}} 2050\n"));
    }
}
