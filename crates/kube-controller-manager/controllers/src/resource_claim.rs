//! ResourceClaims: creates them from templates, reserves them for pods, and deallocates them when their last pod has
//! finished. https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/

use std::sync::Arc;

use api::devices::{self, FINALIZER, Named, POD_CLAIM_NAME, allocation, consumers, is_pod, is_reserved_for};
use api::extended;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::meta::{Meta, controller_reference};
use crate::metrics::DEVICE_CLAIMS;
use crate::plan::{Guard, Op, PatchType, Plan, Target, reference, warning};
use crate::pods;

const FAILED_CREATION_REASON: &str = "FailedResourceClaimCreation";
/// The maximum length of a generated name's prefix.
const MAX_NAME_PREFIX_LENGTH: usize = 57;

/// The objects in a pod's namespace that its sync needs.
pub struct PodContext<'a> {
    /// The claims that the pod owns.
    pub owned: &'a [Arc<ResourceClaim>],
    pub claim: &'a dyn Fn(&str) -> Option<Arc<ResourceClaim>>,
    pub template: &'a dyn Fn(&str) -> Option<Arc<ResourceClaimTemplate>>,
}

/// The objects in a ResourceClaim's namespace that its sync needs.
pub struct ClaimContext<'a> {
    pub pod: &'a dyn Fn(&str) -> Option<Arc<Pod>>,
    /// Whether an unscheduled pod refers to the ResourceClaim.
    pub is_awaited: &'a dyn Fn() -> bool,
}

/// Whether the pod has finished or will never run.
pub fn is_done(pod: &Pod) -> bool {
    pods::is_terminal(pod) || (pod.deleting() && pods::node_name(pod).is_empty())
}

/// Creates a pod's ResourceClaims. Each is recorded in the pod's status once it is in the cache, so none is created
/// twice.
pub fn plan_pod(pod: &Pod, observed: &PodContext) -> Plan {
    let (mut plan, mut created) = (Plan::default(), Vec::new());
    for (entry, named) in devices::entries(pod).filter(|_| !pod.deleting() && !is_done(pod)) {
        let found = observed.owned.iter().filter(|claim| claim.annotation(POD_CLAIM_NAME) == Some(&entry.name));
        let wanted = entry.resource_claim_template_name.as_deref().unwrap_or_default();
        match (named, found.min_by_key(|claim| claim.name())) {
            (Named::Unneeded, _) => {}
            (Named::Shared(name), _) => {
                plan.ops.extend((observed.claim)(name).and_then(|claim| reservation(pod, &claim)))
            }
            (Named::Own(name), _) if observed.owned.iter().any(|claim| claim.name() == name) => {
                plan.ops.extend((observed.claim)(name).and_then(|claim| reservation(pod, &claim)));
            }
            (_, Some(claim)) => created.push(json!({"name": entry.name, "resourceClaimName": claim.name()})),
            (_, None) => match (observed.template)(wanted) {
                Some(template) => plan.push(create_from_template(pod, &entry.name, &template, named)),
                None => {
                    let why = format!("resourceclaimtemplate.resource.k8s.io {wanted:?} not found");
                    let message = format!("PodResourceClaim {}: resource claim template {wanted:?}: {why}", entry.name);
                    plan.events.push(warning(&reference(pod), FAILED_CREATION_REASON, message));
                }
            },
        }
    }
    if !created.is_empty() {
        let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"resourceClaimStatuses": created}});
        plan.push(Op::patch_status(Target::of(pod), PatchType::Strategic, patch));
    }
    plan
}

/// Reserves an allocated ResourceClaim for a pod that was bound without the scheduler.
fn reservation(pod: &Pod, claim: &ResourceClaim) -> Option<Op> {
    let is_due = !pods::node_name(pod).is_empty() && allocation(claim).is_some() && !is_reserved_for(claim, pod.uid());
    is_due.then(|| {
        let mut claim = claim.clone();
        devices::reserve(&mut claim, pod.name(), pod.uid());
        Op::update_status(&claim).independent()
    })
}

pub(crate) fn has_admin_access(claim: &ResourceClaim) -> bool {
    let mut requests = api::devices::requests(claim).iter();
    requests.any(|request| request.exactly.as_ref().is_some_and(|exactly| exactly.admin_access == Some(true)))
}

fn create_from_template(pod: &Pod, entry: &str, template: &ResourceClaimTemplate, named: Named<'_>) -> Op {
    let template = template.spec.clone().unwrap_or_default();
    let given = template.metadata.unwrap_or_default();
    let mut annotations = given.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME.to_owned(), entry.to_owned());
    let metadata = ObjectMeta {
        generate_name: Some(generate_name_prefix(pod.name(), entry)),
        namespace: pod.metadata.namespace.clone(),
        labels: given.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![controller_reference(pod)]),
        ..ObjectMeta::default()
    };
    let claim = ResourceClaim { metadata, spec: template.spec, status: None };
    let op = Op::create(&claim);
    let created = DEVICE_CLAIMS.of(1).with("admin_access", &has_admin_access(&claim).to_string());
    let op = op
        .with_samples([created.clone().with("status", "success")])
        .with_failure_samples([created.with("status", "failure")]);
    let op = op.on_failure(warning(
        &reference(pod),
        FAILED_CREATION_REASON,
        format!("PodResourceClaim {entry}: create ResourceClaim : {{error}}"),
    ));
    match named {
        // The ResourceClaim in the pod's status was deleted, or is not in the cache yet.
        Named::Own(name) => op.guarded(Guard::Absent {
            target: Target::named::<ResourceClaim>(Some(pod.namespace()), name),
            uid: String::new(),
        }),
        _ => op.guarded(Guard::Alive { target: Target::of(pod), uid: pod.uid().to_owned() }),
    }
}

/// Builds the `generateName`. Long names are truncated proportionally, so that part of each remains.
fn generate_name_prefix(pod: &str, entry: &str) -> String {
    let whole = (pod.len() + entry.len() + 2).max(MAX_NAME_PREFIX_LENGTH);
    let cut = |name: &str| name[..name.len() * MAX_NAME_PREFIX_LENGTH / whole].trim_end_matches('.').to_owned();
    format!("{}-{}-", cut(pod), cut(entry))
}

/// Plans at most one write. Its watch event triggers the next sync.
pub fn plan_claim(claim: &ResourceClaim, observed: &ClaimContext) -> Plan {
    prune_consumers(claim, observed).or_else(|| clean_up_unused(claim, observed)).map(Plan::from).unwrap_or_default()
}

fn prune_consumers(claim: &ResourceClaim, observed: &ClaimContext) -> Option<Op> {
    let seen = |consumer: &ResourceClaimConsumerReference| {
        (observed.pod)(&consumer.name).filter(|pod| pod.uid() == consumer.uid)
    };
    let of_pods = || consumers(claim).iter().filter(|consumer| is_pod(consumer));
    let mut ended: Vec<_> = of_pods().filter(|consumer| seen(consumer).is_some_and(|pod| is_done(&pod))).collect();
    // The pod cache may lag behind. A pod that is not in it loses its reservation only if a live read confirms that it
    // is gone.
    let unseen = of_pods().find(|consumer| ended.is_empty() && seen(consumer).is_none());
    ended.extend(unseen);
    ended.first()?;
    let mut next = claim.clone();
    let status = next.status.get_or_insert_default();
    status.reserved_for.get_or_insert_default().retain(|consumer| !ended.contains(&consumer));
    // A ResourceClaim without the finalizer was not allocated by the scheduler, and stays allocated.
    if consumers(claim).len() == ended.len() && claim.has_finalizer(FINALIZER) {
        status.allocation = None;
    }
    let guard = unseen.map(|gone| Guard::Absent {
        target: Target::named::<Pod>(Some(claim.namespace()), &gone.name),
        uid: gone.uid.clone(),
    });
    Some(Op { guard, ..Op::update_status(&next) })
}

fn clean_up_unused(claim: &ResourceClaim, observed: &ClaimContext) -> Option<Op> {
    if !consumers(claim).is_empty() {
        return None;
    }
    let (has_finalizer, is_allocated) = (claim.has_finalizer(FINALIZER), allocation(claim).is_some());
    if has_finalizer && is_allocated && claim.deleting() {
        return Some(Op::update_status(&ResourceClaim { status: None, ..claim.clone() }));
    }
    let owner = claim.controller().filter(|owner| owner.kind == "Pod" && owner.api_version == "v1");
    let owner = owner.and_then(|owner| (observed.pod)(&owner.name).filter(|pod| pod.uid() == owner.uid));
    let is_extended = claim.annotation(extended::ANNOTATION).is_some();
    let is_awaited = || match &owner {
        Some(pod) if is_extended => pods::node_name(pod).is_empty() && !is_done(pod),
        _ => (observed.is_awaited)(),
    };
    // The scheduler adds the finalizer before the allocation, so keep it while a pod is being scheduled.
    if has_finalizer && !is_allocated && (claim.deleting() || !is_awaited()) {
        let others = claim.metadata.finalizers.iter().flatten().filter(|name| *name != FINALIZER);
        return Some(Op::set_finalizers(claim, &others.cloned().collect::<Vec<_>>()));
    }
    (is_done(&*owner?) && !claim.deleting()).then(|| Op::delete(claim))
}

#[cfg(test)]
mod tests;
