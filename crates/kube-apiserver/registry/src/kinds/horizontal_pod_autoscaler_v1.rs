//! HorizontalPodAutoscaler in `autoscaling/v1`. It is validated after conversion to v2, its storage version.

use k8s_openapi::api::autoscaling::v1::HorizontalPodAutoscaler;

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::ErrorList;

pub struct Rules;

impl Strategy for Rules {
    type Object = HorizontalPodAutoscaler;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn default(&self, object: &mut HorizontalPodAutoscaler) {
        fill(&mut object.spec.min_replicas, 1);
        object.status.get_or_insert_default();
    }

    fn validate_create(&self, _object: &HorizontalPodAutoscaler, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }
}
