//! DeviceTaintRule: a taint for all devices that match a selector.

use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::device::{self, names};
use crate::validation::{ErrorList, condition, max_items, spec, status};

const MAX_CONDITIONS: usize = 8;

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = DeviceTaintRule;

    const HAS_GENERATION: bool = true;

    /// Upstream always serializes the status.
    fn default(&self, object: &mut DeviceTaintRule) {
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut DeviceTaintRule, ctx: &Context) {
        object.status = Some(Default::default());
        fill(&mut object.spec.taint.time_added, Time(ctx.now));
    }

    fn prepare_update(&self, new: &mut DeviceTaintRule, old: &DeviceTaintRule, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
        let (taint, before) = (&mut new.spec.taint, &old.spec.taint);
        // `tolerationSeconds` counts from the time at which the effect was set.
        if taint.effect != before.effect && taint.time_added == before.time_added {
            taint.time_added = None;
        }
        fill(&mut taint.time_added, Time(ctx.now));
    }

    fn validate_create(&self, object: &DeviceTaintRule, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if let Some(selector) = &object.spec.device_selector {
            let path = spec().child("deviceSelector");
            selector.driver.iter().for_each(|name| names::driver(name, &path.child("driver"), &mut errs));
            selector.pool.iter().for_each(|name| names::pool(name, &path.child("pool"), &mut errs));
            selector.device.iter().for_each(|name| names::label(name, &path.child("device"), &mut errs));
        }
        device::taint(&object.spec.taint, &spec().child("taint"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &DeviceTaintRule, _old: &DeviceTaintRule, ctx: &Context) -> ErrorList {
        if !ctx.status {
            return self.validate_create(new, ctx);
        }
        let conditions = new.status.clone().unwrap_or_default().conditions;
        let (path, mut errs) = (status().child("conditions"), ErrorList::new());
        condition::validate_conditions(&conditions, &path, &mut errs);
        max_items(conditions.map_or(0, |all| all.len()), MAX_CONDITIONS, &path, &mut errs);
        errs
    }
}
