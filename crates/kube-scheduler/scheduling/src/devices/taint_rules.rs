//! DeviceTaintRules: taints that an administrator puts on devices, in addition to those in ResourceSlices.

use k8s_openapi::api::resource::v1::DeviceTaint;
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::resource::v1::DeviceTaintSelector;
use serde::{Deserialize, Serialize};

use super::Devices;
use super::pool::PoolId;

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct TaintRule {
    selector: DeviceTaintSelector,
    taint: DeviceTaint,
}

impl Devices {
    /// Stores a DeviceTaintRule, or deletes it for `None`. A rule without a selector matches no device.
    pub fn set_taint_rule(&mut self, name: &str, rule: Option<&DeviceTaintRule>) {
        self.taint_rules.remove(name);
        let Some(spec) = rule.map(|rule| rule.spec.clone()) else { return };
        let taint =
            DeviceTaint { effect: spec.taint.effect, key: spec.taint.key, time_added: None, value: spec.taint.value };
        self.taint_rules.extend(spec.device_selector.map(|selector| (name.into(), TaintRule { selector, taint })));
    }

    /// Returns the taints that rules put on a device.
    pub(super) fn rule_taints<'a>(
        &'a self,
        pool: &'a PoolId,
        device: &'a str,
    ) -> impl Iterator<Item = &'a DeviceTaint> {
        let matches = move |TaintRule { selector, .. }: &&TaintRule| {
            let pairs = [(&selector.driver, &*pool.driver), (&selector.pool, &*pool.name), (&selector.device, device)];
            pairs.into_iter().all(|(wanted, actual)| wanted.as_deref().is_none_or(|wanted| wanted == actual))
        };
        self.taint_rules.values().filter(matches).map(|rule| &rule.taint)
    }
}
