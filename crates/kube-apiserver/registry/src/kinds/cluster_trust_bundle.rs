//! ClusterTrustBundle.

use api::ErrorList;
use api::promoted::ClusterTrustBundle;

use crate::strategy::{Context, Strategy};

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = ClusterTrustBundle;

    fn default(&self, _object: &mut ClusterTrustBundle) {}

    fn validate_create(&self, _object: &ClusterTrustBundle, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }

    fn validate_update(&self, _new: &ClusterTrustBundle, _old: &ClusterTrustBundle, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }
}
