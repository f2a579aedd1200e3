//! The requests that a scheduling cycle asks its caller to send.

use std::sync::Arc;
use std::time::Instant;

use api::workloads::PodGroup;
use k8s_openapi::api::core::v1::PodExtendedResourceClaimStatus;
use scheduling::PodInfo;

use super::binder::Binders;
use crate::devices::ClaimWrites;
use crate::extender::nodes::FilterRequest;
use crate::extender::victims::PreemptRequest;
use crate::pod_groups::extender_rounds::ExtenderRounds;
use crate::queue::Popped;
use crate::report::Report;
use crate::volumes::VolumeSelection;

/// Requests to the API server or to extenders. Each variant names the method of [`Core`](super::Core) for its result.
#[derive(Debug)]
pub enum Effect {
    /// Run the binding cycle, then call `binding_succeeded` or `binding_failed`.
    Bind(Binding),
    /// Report a failed attempt and evict its victims. Call `back_off` if an eviction fails.
    Report(Report),
    /// Write PV bindings, selected nodes and the pod's nominated node. Call `volume_binding_failed` if that fails.
    BindVolumes(VolumeSelection),
    /// Write ResourceClaims, then call `claims_written`.
    WriteClaims(ClaimWrites),
    /// Send the extenders' `filter` and `prioritize` requests, then call `nodes_filtered`.
    FilterNodes(FilterRequest),
    /// Send the extenders' `preempt` requests, then call `handle_preempt_response`.
    ProcessPreemption(PreemptRequest),
    /// Execute the effects for the members of a pod group.
    Group(GroupResult),
    /// Set the PodGroupScheduled condition to true. Call `group_status_failed` if that fails.
    Scheduled(Arc<PodGroup>),
    /// Send the extender requests of a pod group, then call `handle_group_responses`.
    CallGroupExtenders(ExtenderRounds),
}

/// An assumed pod, with everything that its binding cycle needs.
#[derive(Clone, Debug)]
pub struct Binding {
    /// The name of each PVC, with the name of the PV that was checked against the node.
    pub volumes: Vec<(Box<str>, String)>,
    pub pod: Arc<PodInfo>,
    pub node: Arc<str>,
    pub popped: Popped,
    pub started: Instant,
    /// The value to write to `status.extendedResourceClaimStatus` first, if any. `Some(None)` clears the field.
    pub extended: Option<Option<Box<PodExtendedResourceClaimStatus>>>,
    pub binders: Arc<Binders>,
}

/// The result of a pod group's scheduling cycle.
#[derive(Debug)]
pub struct GroupResult {
    pub group: Arc<PodGroup>,
    /// The effects for the members.
    pub effects: Vec<Effect>,
    /// The message of the group's false PodGroupScheduled condition, if it was not scheduled.
    pub failure: Option<String>,
}
