//! The serialized form of [`Devices`] in a decision record: the API objects, from which the indexes are rebuilt.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice};
use serde::{Deserialize, Serialize};

use super::taint_rules::TaintRule;
use super::{Claim, Devices, Pool};
use crate::key::Key;

#[derive(Deserialize, Serialize)]
pub(super) struct Objects {
    /// Each ResourceClaim with its assumed allocation.
    claims: Vec<(Key, Arc<ResourceClaim>, Option<Arc<AllocationResult>>)>,
    classes: Vec<(Box<str>, DeviceClass)>,
    slices: Vec<Arc<ResourceSlice>>,
    #[serde(default)]
    taint_rules: BTreeMap<Box<str>, TaintRule>,
}

impl From<Devices> for Objects {
    fn from(devices: Devices) -> Self {
        Self {
            claims: devices.claims.into_iter().map(|(key, claim)| (key, claim.object, claim.assumed)).collect(),
            classes: devices.classes.into_iter().map(|(name, class)| (name, class.object.clone())).collect(),
            slices: devices.pools.values().flat_map(Pool::slices).cloned().collect(),
            taint_rules: devices.taint_rules,
        }
    }
}

impl From<Objects> for Devices {
    fn from(objects: Objects) -> Self {
        let mut devices = Self { taint_rules: objects.taint_rules, ..Self::default() };
        objects.classes.iter().for_each(|(name, class)| devices.set_class(name, Some(class)));
        objects.slices.iter().for_each(|slice| devices.set_slice(None, Some(slice)));
        for (key, object, assumed) in objects.claims {
            devices.replace_claim(&key, Some(Claim { object, assumed, subrequests: Arc::default() }));
        }
        devices
    }
}
