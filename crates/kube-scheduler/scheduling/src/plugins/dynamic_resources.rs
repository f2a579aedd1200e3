//! DynamicResources: filters for nodes on which a pod's ResourceClaims are allocated, or can be.
//! https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/

use std::sync::OnceLock;
use std::time::Duration;

use api::extended::claim_name;
use serde::Deserialize;
use serde_json::Value;

use super::{ArgsError, parse_args};
use crate::devices::{BINDING_TIMEOUT, LIMIT_ERROR, PendingClaim, PodClaims, allocate, release_terminating_claim};
use crate::event::Event;
use crate::framework::attempt::Attempt;
use crate::framework::{Cycle, Filter, Plugin, PreFilter, Score, normalize_to_max};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::post_filter::{Nomination, PostFilter};
use crate::rejection::Rejection;

pub const NAME: &str = "DynamicResources";

struct DynamicResources;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Args {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

/// Validates the arguments. `filterTimeout` has no effect, because the allocator has a step limit.
pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    duration("filterTimeout", parse_args::<Args>(args)?.filter_timeout)?;
    binding_timeout(args)?;
    Ok(Box::new(DynamicResources))
}

/// Returns how long a pod waits for the binding conditions of its devices.
pub(crate) fn binding_timeout(args: &Value) -> Result<Duration, ArgsError> {
    match duration("bindingTimeout", parse_args::<Args>(args)?.binding_timeout)? {
        Some(timeout) if timeout < Duration::from_secs(1) => {
            Err(ArgsError::Invalid("bindingTimeout: must be at least 1 second".into()))
        }
        timeout => Ok(timeout.unwrap_or(BINDING_TIMEOUT)),
    }
}

fn duration(field: &str, text: Option<String>) -> Result<Option<Duration>, ArgsError> {
    let parsed = text.as_deref().map(gosyntax::duration::parse).transpose();
    parsed.map_err(|error| ArgsError::Invalid(format!("{field}: {error}")))
}

impl Plugin for DynamicResources {
    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        if pod.device_claims.iter().all(|claim| claim.name.is_some()) {
            return Ok(());
        }
        Err(Rejection::unresolvable(format!("pod {:?}: ResourceClaim not created yet", pod.key())))
    }

    fn pre_filter<'a>(&'a self, Cycle { snapshot, pod }: Cycle<'a>) -> PreFilter<'a> {
        if !pod.may_claim_devices() {
            return PreFilter::Skip;
        }
        match PodClaims::new(&snapshot.devices, pod) {
            Ok(claims) if claims.is_empty() => PreFilter::Skip,
            Ok(claims) => PreFilter::Check(Box::new(claims)),
            Err(why) => PreFilter::Reject(Rejection::unresolvable(why)),
        }
    }

    fn pre_score<'a>(&'a self, Cycle { snapshot, pod }: Cycle<'a>, _: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        let claims = PodClaims::new(&snapshot.devices, pod).ok()?;
        claims.wanted.iter().any(PendingClaim::has_alternatives).then(|| Box::new(claims) as Box<dyn Score>)
    }

    /// Releases a ResourceClaim whose allocation ties the pod to nodes on which it does not fit.
    fn post_filter(&self, attempt: &mut Attempt<'_>) -> Option<PostFilter> {
        let Cycle { snapshot, pod } = attempt.cycle;
        let lost = || attempt.diagnosis.rejected().filter(|of| of.plugin == NAME).map(|of| &snapshot.nodes()[of.at]);
        let release = match PodClaims::new(&snapshot.devices, pod) {
            Ok(claims) => {
                let mut blocking =
                    claims.allocated.iter().filter(|claim| lost().any(|node| !claim.is_available_on(node)));
                blocking.find_map(|claim| claim.release(pod)).or_else(|| lost().next().and(claims.release_extended()))
            }
            Err(_) => release_terminating_claim(&snapshot.devices, pod),
        };
        Some(PostFilter {
            release: Some(release?),
            message: "deallocation of ResourceClaim completed".into(),
            nomination: Nomination::Clear,
            ..PostFilter::default()
        })
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        match event {
            Event::DeviceClaimChanged { namespace, name, freed } => {
                let mut own = pod.device_claims.iter().filter_map(|claim| claim.name.as_deref());
                let is_extended = || !pod.extended.is_empty() && name == claim_name(&pod.name, &pod.uid);
                freed || (*pod.namespace == *namespace && (own.any(|own| own == name) || is_extended()))
            }
            Event::DevicesChanged => true,
            _ => event.node_changed(|node| (&node.labels, &node.allocatable.scalars)),
        }
    }
}

impl Filter for PodClaims<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.for_node(node, |all| check_claims(all, node, &self.error)).flatten().map_err(Rejection::unresolvable)
    }

    fn error(&self) -> Option<&str> {
        self.error.get().map(String::as_str)
    }
}

fn check_claims(claims: &PodClaims<'_>, node: &NodeInfo, first_error: &OnceLock<String>) -> Result<(), String> {
    if !claims.allocated.iter().all(|claim| claim.is_available_on(node)) {
        return Err("resourceclaim not available on the node".into());
    }
    let found = allocate(claims, node);
    // The step limit excludes only this node. Unlike upstream's timeout, it would be reached again on every retry.
    if let Err(error) = &found
        && error != LIMIT_ERROR
    {
        first_error.get_or_init(|| error.clone());
    }
    found?.map(drop).ok_or_else(|| "cannot allocate all claims".into())
}

impl Score for PodClaims<'_> {
    fn score(&self, node: &NodeInfo) -> i64 {
        allocate(self, node).ok().flatten().map_or(0, |found| found.preference)
    }

    fn normalize(&self, _nodes: &[&NodeInfo], scores: &mut [i64]) {
        normalize_to_max(scores, false);
    }
}
