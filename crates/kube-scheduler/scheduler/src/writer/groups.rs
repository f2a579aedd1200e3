//! Writes the PodGroupScheduled condition.

use api::workloads::PodGroup;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::Writer;
use crate::pod_groups::SCHEDULED;

impl Writer {
    /// Sets the condition, to false if there is a `failure`. Once true, it stays true. Returns false if the write must
    /// be retried.
    pub async fn write_group_condition(&self, group: &PodGroup, failure: Option<&str>) -> bool {
        let (status, reason) = if failure.is_none() { ("True", "Scheduled") } else { ("False", "Unschedulable") };
        let message = failure.unwrap_or_default();
        let mut conditions = group.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let existing = conditions.find(|existing| existing.type_ == SCHEDULED);
        if existing.is_some_and(|existing| {
            existing.status == "True" || (existing.status == status && existing.message == message)
        }) {
            return true;
        }
        let existing = existing.filter(|existing| existing.status == status);
        let since = existing.map_or_else(|| Time(Timestamp::now()), |existing| existing.last_transition_time.clone());
        let condition = json!({"type": SCHEDULED, "status": status, "reason": reason, "message": message, "lastTransitionTime": since});
        // A delayed false condition must not overwrite a later true one, so it has a resourceVersion precondition.
        let version = failure.and(group.metadata.resource_version.as_ref());
        let mut patch = json!({"metadata": {"uid": group.metadata.uid}, "status": {"conditions": [condition]}});
        if let Some(version) = version {
            patch["metadata"]["resourceVersion"] = json!(version);
        }
        let [namespace, name] =
            [&group.metadata.namespace, &group.metadata.name].map(|of| of.as_deref().unwrap_or_default());
        self.throttle().await;
        let groups = Api::<PodGroup>::namespaced(self.client.clone(), namespace);
        match groups.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
            Ok(_) => true,
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) || client::is_replaced(&status) => true,
            Err(error) => {
                tracing::warn!(namespace, name, %error, "failed to update PodGroup status");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use kube::client::Body;

    use super::*;

    #[tokio::test]
    async fn a_group_that_has_been_scheduled_stays_so() {
        let (tell, request) = channel();
        let service = tower::service_fn(move |_: http::Request<Body>| {
            tell.send(()).expect("the test listens");
            std::future::ready(http::Response::builder().status(404).body(Body::empty()))
        });
        let writer = Writer::new(kube::Client::new(service, "default"), [].into_iter(), None);
        for (status, writes) in [("False", 1), ("True", 0)] {
            let existing = json!({"type": SCHEDULED, "status": status, "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let group = json!({"metadata": {"name": "g"}, "spec": {}, "status": {"conditions": [existing]}});
            writer.write_group_condition(&serde_json::from_value(group).expect("a group"), Some("no room")).await;
            assert_eq!(request.try_iter().count(), writes);
        }
    }
}
