//! `persistentVolumeClaimRetentionPolicy` (KEP-1847). A PVC to be deleted gets an owner reference to the StatefulSet,
//! or to a pod that is being scaled down. The garbage collector does the rest.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{Health, StatefulSetSync, identity};
use crate::meta::{Meta, controller_reference};
use crate::plan::{Event, Guard, Op, Plan, Target, reference, warning};

impl StatefulSetSync<'_> {
    /// Updates the PVCs' owner references. This must precede any pod deletion.
    pub(super) fn update_pvc_owners(&self, plan: &mut Plan) {
        let may_shrink = self.may_scale_down();
        for template in self.spec.volume_claim_templates.iter().flatten() {
            let prefix = format!("{}-{}", template.name(), self.set.name());
            for claim in self.claims.values().filter(|claim| !claim.deleting()) {
                let Some(ordinal) = identity::ordinal_of(&prefix, claim.name()) else { continue };
                plan.ops.extend(self.update_pvc_owner(claim, ordinal, may_shrink));
                plan.events.extend(self.owner_conflict_event(claim, ordinal));
            }
        }
    }

    fn update_pvc_owner(&self, claim: &PersistentVolumeClaim, ordinal: i32, may_shrink: bool) -> Option<Op> {
        let pod = self.replicas.get(&ordinal).or(self.condemned.get(&ordinal));
        let is_ours =
            |owner: &OwnerReference| owner.uid == self.set.uid() || pod.is_some_and(|pod| owner.uid == pod.uid());
        let (ours, mut owners): (Vec<_>, Vec<_>) =
            claim.meta().owner_references.iter().flatten().cloned().partition(is_ours);
        // Without a pod or an owner reference, only the name links a PVC to this StatefulSet, which is not enough.
        let may_own = (pod.is_some() || !ours.is_empty()) && owners.iter().all(|owner| owner.controller != Some(true));
        // While a scale-down is blocked, the pod must not own its PVC: deleting the pod for another reason would delete
        // the PVC too.
        let is_due = may_shrink || ours.iter().any(|owner| owner.kind == "Pod");
        let condemned = self.condemned.get(&ordinal).filter(|_| is_due);
        let wanted = self.desired_owner(condemned.map(|pod| pod.as_ref())).filter(|_| may_own);
        let is_same_owner = ours.iter().map(|owner| &owner.uid).eq(wanted.iter().map(|owner| &owner.uid));
        if is_same_owner && ours.iter().all(|owner| owner.controller == Some(true)) {
            return None;
        }
        owners.extend(wanted);
        let mut claim = claim.clone();
        claim.metadata.owner_references = Some(owners);
        // A StatefulSet that is deleted with `--cascade=orphan` must not adopt its PVCs again.
        let alive = Guard::Alive { target: Target::of(self.set), uid: self.set.uid().to_owned() };
        let (set, pod) = (self.set.name(), identity::pod_name(self.set.name(), ordinal));
        let why = format!("could not update claim {} for delete policy ownerRefs: {{error}}", claim.name());
        let message = format!("update Pod {pod} in StatefulSet {set} failed error: {why}");
        Some(Op::update(&claim).guarded(alive).independent().on_failure(warning(
            &reference(self.set),
            "FailedUpdate",
            message,
        )))
    }

    fn may_scale_down(&self) -> bool {
        let serves = |ordinal| self.replicas.get(&ordinal).is_some_and(|pod| self.health(pod) == Health::Available);
        !self.ordered() || identity::ordinals(self.spec).all(serves)
    }

    /// Returns the PVCs whose owner references must be updated before the pod is deleted.
    pub(super) fn claims_of(&self, pod: &Pod) -> impl Iterator<Item = Target> {
        let names = self.spec.volume_claim_templates.iter().flatten().map(|of| format!("{}-{}", of.name(), pod.name()));
        names.filter_map(|name| self.claims.get(&*name)).map(|claim| Target::of(*claim))
    }

    /// Warns if another controller owns the PVC. The typo in the message is upstream's.
    fn owner_conflict_event(&self, claim: &PersistentVolumeClaim, ordinal: i32) -> Option<Event> {
        let pod = self.replicas.get(&ordinal).or(self.condemned.get(&ordinal))?;
        claim.controller().filter(|owner| owner.name != self.set.name() && owner.name != pod.name())?;
        self.desired_owner(Some(pod))?;
        let message = format!(
            "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the retention policy is \
             ignored for this claim",
            claim.name()
        );
        Some(warning(&reference(self.set), "ConflictingController", message))
    }

    fn desired_owner(&self, condemned: Option<&Pod>) -> Option<OwnerReference> {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref()?;
        let deletes = |when: &Option<String>| when.as_deref() == Some("Delete");
        match condemned {
            Some(pod) if deletes(&policy.when_scaled) => Some(controller_reference(pod)),
            _ => deletes(&policy.when_deleted).then(|| controller_reference(self.set)),
        }
    }

    /// Whether a new pod must wait, because its PVC is terminating or will be deleted with the previous pod.
    pub(super) fn awaits_old_claims(&self, ordinal: i32, plan: &mut Plan) -> bool {
        let pod = identity::pod_name(self.set.name(), ordinal);
        let is_being_deleted = |claim: &PersistentVolumeClaim| {
            let mut owners = claim.meta().owner_references.iter().flatten();
            claim.deleting() || owners.any(|owner| owner.kind == "Pod" && owner.name == pod)
        };
        let names = self.spec.volume_claim_templates.iter().flatten().map(|of| format!("{}-{pod}", of.name()));
        let blocking = names.filter_map(|name| self.claims.get(&*name)).find(|claim| is_being_deleted(claim));
        if let Some(claim) = blocking.filter(|claim| claim.deleting()) {
            let (set, claim) = (self.set.name(), claim.name());
            let message = format!("create Pod {pod} in StatefulSet {set} failed error: pvc {claim} is being deleted");
            plan.events.push(warning(&reference(self.set), "FailedCreate", message));
        }
        blocking.is_some()
    }
}
