//! `persistentVolumeClaimRetentionPolicy` (KEP-1847). A claim that is to go is owned by what it goes with: by the set, or by a
//! pod that is scaled away. The garbage collector does the rest.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{View, identity};
use crate::meta::{Meta, controller_reference};
use crate::plan::{Guard, Op, Plan, Target};

impl View<'_> {
    /// Comes before any pod is deleted.
    pub(super) fn own_claims(&self, plan: &mut Plan) {
        for template in self.spec.volume_claim_templates.iter().flatten() {
            let prefix = format!("{}-{}", template.name(), self.set.name());
            for claim in self.claims.values().filter(|claim| !claim.deleting()) {
                plan.ops.extend(identity::ordinal_of(&prefix, claim.name()).and_then(|at| self.own(claim, at)));
            }
        }
    }

    fn own(&self, claim: &PersistentVolumeClaim, ordinal: i32) -> Option<Op> {
        let pod = self.replicas.get(&ordinal).or(self.condemned.get(&ordinal));
        let is_ours =
            |owner: &OwnerReference| owner.uid == self.set.uid() || pod.is_some_and(|pod| owner.uid == pod.uid());
        let (ours, mut owners): (Vec<_>, Vec<_>) =
            claim.meta().owner_references.iter().flatten().cloned().partition(is_ours);
        // Without a pod nothing but its name says that a claim is the set's.
        let may_own = (pod.is_some() || !ours.is_empty()) && owners.iter().all(|owner| owner.controller != Some(true));
        let wanted = self.owner(self.condemned.get(&ordinal).map(|pod| pod.as_ref())).filter(|_| may_own);
        if ours.iter().map(|owner| &owner.uid).eq(wanted.iter().map(|owner| &owner.uid)) {
            return None;
        }
        owners.extend(wanted);
        let mut claim = claim.clone();
        claim.metadata.owner_references = Some(owners);
        // A set that is deleted with `--cascade=orphan` must not take its claims back.
        Some(Op::update(&claim).guarded(Guard::Alive { target: Target::of(self.set), uid: self.set.uid().to_owned() }))
    }

    fn owner(&self, condemned: Option<&Pod>) -> Option<OwnerReference> {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref()?;
        let deletes = |when: &Option<String>| when.as_deref() == Some("Delete");
        match condemned {
            Some(pod) if deletes(&policy.when_scaled) => Some(controller_reference(pod)),
            _ => deletes(&policy.when_deleted).then(|| controller_reference(self.set)),
        }
    }

    /// A new pod must not get the claim that goes with its predecessor.
    pub(super) fn awaits_old_claims(&self, ordinal: i32) -> bool {
        let pod = identity::pod_name(self.set.name(), ordinal);
        let is_going = |claim: &PersistentVolumeClaim| {
            claim.deleting() || claim.controller().is_some_and(|owner| owner.kind == "Pod" && owner.name == pod)
        };
        let mut names = self.spec.volume_claim_templates.iter().flatten().map(|of| format!("{}-{pod}", of.name()));
        names.any(|name| self.claims.get(&*name).is_some_and(|claim| is_going(claim)))
    }
}
