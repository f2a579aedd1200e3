//! Expands the PVCs of a StatefulSet to the size in their claim template. Upstream does not allow that size to change.

use api::quantity::Quantity;
use api::volumes;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::{MAX_WRITES, StatefulSetSync};
use crate::meta::Meta;
use crate::plan::{Op, Plan, Target, normal, reference, warning};

/// The template size last applied to a PVC. Each size is applied once, so that a user can lower the request again to
/// recover from a failed expansion.
const APPLIED_SIZE: &str = "coxswain.io/template-storage";

fn request(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0.parse().ok()
}

fn capacity(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")?.0.parse().ok()
}

/// The API server allows only bound PVCs to grow.
fn should_grow(claim: &PersistentVolumeClaim, size: Quantity) -> bool {
    request(claim) < Some(size)
        && !claim.deleting()
        && claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
        && claim.annotation(APPLIED_SIZE).and_then(|text| text.parse().ok()) != Some(size)
}

impl StatefulSetSync<'_> {
    /// Expands the PVCs of existing replicas. Call it last, so that a rejected expansion delays no pod.
    pub(super) fn expand_claims(&self, can_expand: &dyn Fn(&str) -> bool, plan: &mut Plan) {
        let mut unsupported = None;
        for template in self.spec.volume_claim_templates.iter().flatten() {
            let Some(size) = request(template) else { continue };
            for pod in self.replicas.values() {
                let Some(&claim) = self.claims.get(&*format!("{}-{}", template.name(), pod.name())) else { continue };
                if !should_grow(claim, size) || claim.controller().is_some_and(|owner| owner.uid != self.set.uid()) {
                    continue;
                }
                // A second update in one plan would conflict with the first.
                let target = Target::of(claim);
                if !can_expand(volumes::class_of(claim)) {
                    unsupported = unsupported.or((capacity(claim) < Some(size)).then_some((claim, size)));
                } else if plan.ops.len() < MAX_WRITES && plan.ops.iter().all(|op| op.target != target) {
                    plan.push(self.expand_pvc(claim, size));
                }
            }
        }
        if let Some((claim, size)) = unsupported {
            let (name, class) = (claim.name(), volumes::class_of(claim));
            let message =
                format!("cannot expand PVC {name} to {size}: StorageClass {class:?} does not allow expansion");
            plan.events.push(warning(&reference(self.set), "FailedExpand", message));
        }
    }

    /// Uses an update, because upstream's role for this controller cannot patch PVCs.
    fn expand_pvc(&self, claim: &PersistentVolumeClaim, size: Quantity) -> Op {
        let (about, name, mut larger) = (reference(self.set), claim.name(), claim.clone());
        larger.metadata.annotations.get_or_insert_default().insert(APPLIED_SIZE.to_owned(), size.to_string());
        let resources = larger.spec.get_or_insert_default().resources.get_or_insert_default();
        resources.requests.get_or_insert_default().insert("storage".to_owned(), size.into());
        // The update has its own sequence of writes, so that it runs even if a write to a pod fails.
        Op { sequence: 1, ..Op::update(&larger) }
            .independent()
            .on_success(normal(&about, "SuccessfulExpand", format!("requested expansion of PVC {name} to {size}")))
            .on_failure(warning(&about, "FailedExpand", format!("cannot expand PVC {name} to {size}: {{error}}")))
    }
}
