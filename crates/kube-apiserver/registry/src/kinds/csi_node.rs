//! CSINode: the drivers on a node.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::storage::v1::CSINode;

use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, check_name, maybe_non_negative, names, repeated, required, shown, spec, volume_driver,
};

const MAX_ID_BYTES: usize = 256;

pub struct Rules;

impl Strategy for Rules {
    type Object = CSINode;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn validate_create(&self, object: &CSINode, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let mut seen = BTreeSet::new();
        for (i, driver) in object.spec.drivers.iter().enumerate() {
            let path = spec().child("drivers").index(i);
            required(&driver.name, &path.child("name"), &mut errs);
            volume_driver::driver_name(&driver.name, &path.child("name"), &mut errs);
            required(&driver.node_id, &path.child("nodeID"), &mut errs);
            if driver.node_id.len() > MAX_ID_BYTES {
                let detail = format!("must be {MAX_ID_BYTES} characters or less");
                errs.push(Error::invalid(&path.child("nodeID"), driver.node_id.as_str(), &detail));
            }
            let count = driver.allocatable.as_ref().and_then(|a| a.count);
            maybe_non_negative(count, &path.child("allocatable").child("count"), &mut errs);
            for key in driver.topology_keys.iter().flatten() {
                required(key, &path, &mut errs);
                check_name(key, names::qualified_name, &path, &mut errs);
            }
            for (_, key) in repeated(driver.topology_keys.iter().flatten()) {
                errs.push(Error::duplicate(&path, key.as_str()));
            }
            if !seen.insert(driver.name.as_str()) {
                errs.push(Error::duplicate(&path.child("name"), driver.name.as_str()));
            }
        }
        errs
    }

    fn validate_update(&self, new: &CSINode, old: &CSINode, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        let drivers: BTreeMap<_, _> = new.spec.drivers.iter().map(|driver| (&driver.name, driver)).collect();
        for before in &old.spec.drivers {
            let now = drivers.get(&before.name).copied();
            if let Some(now) = now.filter(|d| d.node_id != before.node_id || d.topology_keys != before.topology_keys) {
                errs.push(shown::invalid(&spec().child("drivers"), now, "field is immutable"));
            }
        }
        errs
    }
}
