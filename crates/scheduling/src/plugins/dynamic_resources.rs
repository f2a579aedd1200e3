//! DynamicResources: a pod runs where its claims have their devices, or can get them.
//! https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/

use api::extended::claim_name;
use serde::Deserialize;
use serde_json::Value;

use super::{ArgsError, parse};
use crate::devices::{Needs, Wanted, allocate, release_deleted};
use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter, Rejection, Score, normalize_to_max};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::schedule::{Attempt, Nomination, PostFilter};

pub const NAME: &str = "DynamicResources";

struct DynamicResources;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Args {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

/// Upstream writes its defaults out, so they are taken; other times cannot be had.
pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let args: Args = parse(args)?;
    if args.filter_timeout.is_some_and(|time| time != "10s") {
        return Err(ArgsError::Invalid(
            "filterTimeout: not supported, device allocation has a fixed step limit; remove the field".into(),
        ));
    }
    if args.binding_timeout.is_some_and(|time| !matches!(&*time, "10m0s" | "10m" | "600s")) {
        return Err(ArgsError::Invalid("bindingTimeout: only 10m is supported; remove the field".into()));
    }
    Ok(Box::new(DynamicResources))
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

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
        match Needs::new(&snapshot.devices, pod) {
            Ok(needs) if needs.is_empty() => PreFilter::Skip,
            Ok(needs) => PreFilter::Check(Box::new(needs)),
            Err(why) => PreFilter::Reject(Rejection::unresolvable(why)),
        }
    }

    fn pre_score<'a>(&'a self, Cycle { snapshot, pod }: Cycle<'a>, _: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        let needs = Needs::new(&snapshot.devices, pod).ok()?;
        needs.wanted.iter().any(Wanted::has_alternatives).then(|| Box::new(needs) as Box<dyn Score>)
    }

    /// Devices that tie the pod to nodes where it does not fit are given back.
    fn post_filter(&self, attempt: &mut Attempt<'_>) -> Option<PostFilter> {
        let Cycle { snapshot, pod } = attempt.cycle;
        let lost = || attempt.diagnosis.rejected().filter(|of| of.plugin == NAME).map(|of| &snapshot.nodes()[of.at]);
        let release = match Needs::new(&snapshot.devices, pod) {
            Ok(needs) => {
                let mut ties = needs.allocated.iter().filter(|claim| lost().any(|node| !claim.reaches(node)));
                ties.find_map(|claim| claim.release(pod)).or_else(|| lost().next().and(needs.release_extended()))
            }
            Err(_) => release_deleted(&snapshot.devices, pod),
        };
        Some(PostFilter {
            release: Some(release?),
            message: "deallocation of ResourceClaim completed".into(),
            nomination: Nomination::Clear,
            ..PostFilter::default()
        })
    }

    fn hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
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

impl Filter for Needs<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        self.on(node, |all| are_met(all, node)).flatten().map_err(Rejection::unresolvable)
    }
}

fn are_met(needs: &Needs<'_>, node: &NodeInfo) -> Result<(), String> {
    if !needs.allocated.iter().all(|claim| claim.reaches(node)) {
        return Err("resourceclaim not available on the node".into());
    }
    allocate(needs, node)?.map(drop).ok_or_else(|| "cannot allocate all claims".into())
}

impl Score for Needs<'_> {
    fn score(&self, node: &NodeInfo) -> i64 {
        allocate(self, node).ok().flatten().map_or(0, |found| found.preference)
    }

    fn normalize(&self, _nodes: &[&NodeInfo], scores: &mut [i64]) {
        normalize_to_max(scores, false);
    }
}
