//! Writes to ResourceClaims. Each has the resourceVersion that the decision was based on, so concurrent writers
//! conflict.

use std::sync::Arc;
use std::time::Duration;

use api::devices::{FINALIZER, reserve};
use client::recorder::Type;
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use scheduling::PodInfo;
use scheduling::devices::ClaimStep;
use serde_json::json;

use super::{Writer, error_message};
use crate::devices::{ClaimWriteResult, ClaimWrites};
use crate::report::Report;

/// Enough attempts to outlast a restart of the API server.
const MAX_READ_ATTEMPTS: usize = 30;
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Writer {
    /// Executes the steps, and returns one result for each. Steps after a failure are skipped.
    pub async fn write_claims(&self, ClaimWrites { pod, steps, awaited_node }: &ClaimWrites) -> Vec<ClaimWriteResult> {
        let mut devices =
            steps.iter().filter_map(|step| api::devices::allocation(step.claim())).flat_map(api::devices::results);
        let has_conditions = devices.any(|device| device.binding_conditions.is_some());
        if let Some(node) = awaited_node.as_ref().filter(|_| has_conditions) {
            let note = format!("waiting for binding conditions for device on node {node}");
            self.event(pod, pod, Type::Normal, "BindingConditionsPending", note);
            self.set_nominated_node(pod, node).await;
        }
        let mut outcomes: Vec<ClaimWriteResult> = Vec::new();
        for step in steps {
            let has_failed = outcomes.iter().any(|outcome| outcome.error.is_some());
            outcomes.push(if has_failed { ClaimWriteResult::default() } else { self.execute_step(pod, step).await });
        }
        if let Some(error) = outcomes.iter().find_map(|outcome| outcome.error.as_ref()) {
            let message = format!("running PreBind plugin \"DynamicResources\": {error}");
            self.report_failure(&Report::clearing_nomination(pod.clone(), "SchedulerError", message)).await;
        }
        outcomes
    }

    async fn execute_step(&self, pod: &PodInfo, step: &ClaimStep) -> ClaimWriteResult {
        let claims = Api::<ResourceClaim>::namespaced(self.client.clone(), &pod.namespace);
        let (claim, name) = (ResourceClaim::clone(step.claim()), name(step.claim()));
        let written = match step {
            ClaimStep::Allocate(_, allocation) => self.allocate(&claims, claim, allocation, pod).await,
            ClaimStep::Reserve(_) => self.put_status(&claims, with_reservation(claim, pod)).await,
            ClaimStep::Await(_) => return ClaimWriteResult::default(),
            ClaimStep::Discard(_) => return self.delete_generated_claim(&claims, &claim).await,
            ClaimStep::Release(_) => self.put_status(&claims, without_reservation(claim, pod)).await,
        };
        let Err(error) = written else { return ClaimWriteResult { claim: written.ok().map(Arc::new), error: None } };
        tracing::debug!(pod = pod.key(), claim = name, %error, "failed to write ResourceClaim");
        let claim = read_after_failed_write(&claims, name).await.map(Arc::new);
        let has_changed =
            claim.as_ref().is_some_and(|now| now.metadata.resource_version != step.claim().metadata.resource_version);
        let is_stale = has_changed
            && step.claim().metadata.uid.is_some()
            && matches!(&error, kube::Error::Api(status) if status.code == 409);
        ClaimWriteResult { claim, error: (!is_stale).then(|| error_message(&error)) }
    }

    async fn allocate(
        &self,
        claims: &Api<ResourceClaim>,
        mut claim: ResourceClaim,
        allocation: &AllocationResult,
        pod: &PodInfo,
    ) -> kube::Result<ResourceClaim> {
        if claim.metadata.uid.is_none() {
            self.throttle().await;
            claim = claims.create(&PostParams::default(), &claim).await?;
        }
        let mut finalizers = claim.metadata.finalizers.clone().unwrap_or_default();
        if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
            finalizers.push(FINALIZER.to_owned());
            let patch =
                json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": finalizers}});
            self.throttle().await;
            claim = claims.patch(name(&claim), &PatchParams::default(), &Patch::Merge(patch)).await?;
        }
        let allocation = AllocationResult { allocation_timestamp: Some(Time(Timestamp::now())), ..allocation.clone() };
        claim.status.get_or_insert_default().allocation = Some(allocation);
        self.put_status(claims, with_reservation(claim, pod)).await
    }

    /// Deletes a generated ResourceClaim. A conflict or 404 is not an error, because the watch delivers the change.
    async fn delete_generated_claim(&self, claims: &Api<ResourceClaim>, claim: &ResourceClaim) -> ClaimWriteResult {
        let (uid, resource_version) = (claim.metadata.uid.clone(), claim.metadata.resource_version.clone());
        let params = DeleteParams::default().preconditions(Preconditions { uid, resource_version });
        self.throttle().await;
        let error = claims.delete(name(claim), &params).await.err();
        let error =
            error.filter(|error| !matches!(error, kube::Error::Api(status) if matches!(status.code, 404 | 409)));
        ClaimWriteResult { claim: None, error: error.as_ref().map(error_message) }
    }

    async fn put_status(&self, claims: &Api<ResourceClaim>, claim: ResourceClaim) -> kube::Result<ResourceClaim> {
        self.throttle().await;
        claims.replace_subresource("status", name(&claim), &PostParams::default(), &claim).await
    }
}

fn name(claim: &ResourceClaim) -> &str {
    claim.metadata.name.as_deref().unwrap_or_default()
}

fn with_reservation(mut claim: ResourceClaim, pod: &PodInfo) -> ResourceClaim {
    reserve(&mut claim, &pod.name, &pod.uid);
    claim
}

fn without_reservation(mut claim: ResourceClaim, pod: &PodInfo) -> ResourceClaim {
    let consumers = claim.status.get_or_insert_default().reserved_for.get_or_insert_default();
    consumers.retain(|consumer| *consumer.uid != *pod.uid);
    if consumers.is_empty() {
        claim.status = None;
    }
    claim
}

/// Reads a ResourceClaim after a failed write. The write may have succeeded, so its devices stay assumed until that is
/// known.
async fn read_after_failed_write(claims: &Api<ResourceClaim>, name: &str) -> Option<ResourceClaim> {
    for _ in 0..MAX_READ_ATTEMPTS {
        match claims.get_opt(name).await {
            Ok(claim) => return claim,
            Err(_) => tokio::time::sleep(READ_RETRY_DELAY).await,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_release_deallocates_the_devices() {
        let claim = serde_json::from_value(json!({"spec": {}, "status": {"allocation": {}}})).expect("a claim");
        let [p, q] = ["p", "q"].map(|uid| PodInfo { uid: uid.into(), ..PodInfo::default() });
        let left = without_reservation(with_reservation(with_reservation(claim, &p), &q), &p);
        assert!(api::devices::allocation(&left).is_some() && api::devices::consumers(&left).len() == 1);
        assert_eq!(without_reservation(left, &q).status, None);
    }
}
