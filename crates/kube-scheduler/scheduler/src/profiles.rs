//! The scheduler's profiles, looked up by a pod's `spec.schedulerName`.

use std::time::Duration;

use scheduling::devices::BINDING_TIMEOUT;
use scheduling::extension_point::Point;
use scheduling::framework::{Cycle, Permit};
use scheduling::plugins::{dynamic_resources, volume_binding};
use scheduling::{PodInfo, Profile, Snapshot};

pub(crate) struct Profiles(Vec<Profile>);

impl Profiles {
    pub fn new(profiles: Vec<Profile>) -> Self {
        Self(profiles)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Profile> {
        self.0.iter()
    }

    /// Returns `None` for a pod that belongs to another scheduler.
    pub fn get(&self, pod: &PodInfo) -> Option<&Profile> {
        self.0.iter().find(|profile| profile.scheduler_name == pod.scheduler_name)
    }

    /// Returns the profile of a pod that came from the scheduling queue.
    pub fn of_queued(&self, pod: &PodInfo) -> &Profile {
        self.get(pod).expect("only pods with a profile are queued")
    }

    /// Runs the `preEnqueue` plugins, and returns the first that rejects the pod.
    pub fn gating_plugin(&self, pod: &PodInfo) -> Option<&'static str> {
        Some(self.get(pod)?.run_pre_enqueue(pod)?.0)
    }

    /// Runs the `permit` plugins, and returns the one that denies or delays the binding.
    pub fn run_permit(&self, snapshot: &Snapshot, pod: &PodInfo, node: &str) -> Option<(&'static str, Permit)> {
        self.get(pod)?.run_permit(Cycle { snapshot, pod }, snapshot.node(node)?)
    }

    /// Whether the pod has PVCs and its profile enables VolumeBinding.
    pub fn binds_volumes(&self, pod: &PodInfo) -> bool {
        !pod.claims.is_empty() && self.has_filter(pod, volume_binding::NAME)
    }

    /// Whether the pod may need ResourceClaims and its profile enables DynamicResources.
    pub fn allocates_devices(&self, pod: &PodInfo) -> bool {
        pod.may_claim_devices() && self.has_filter(pod, dynamic_resources::NAME)
    }

    /// How long the pod may wait for the binding conditions of its devices.
    pub fn device_timeout(&self, pod: &PodInfo) -> Duration {
        self.get(pod).map_or(BINDING_TIMEOUT, |profile| profile.device_timeout)
    }

    fn has_filter(&self, pod: &PodInfo, plugin: &str) -> bool {
        self.get(pod).is_some_and(|profile| profile.has_plugin(Point::Filter, plugin))
    }
}

#[cfg(test)]
mod tests {
    use scheduling::profile::ProfileConfig;

    use super::*;

    #[test]
    fn the_scheduler_name_selects_the_plugins() {
        let mut config = ProfileConfig { scheduler_name: Some("no-volumes".into()), ..ProfileConfig::default() };
        config.multi_point.disabled = vec![volume_binding::NAME.into()];
        let profiles = Profiles::new(vec![Profile::default(), Profile::new(&config).expect("a valid profile")]);
        for (name, expected) in
            [("default-scheduler", (true, true)), ("no-volumes", (true, false)), ("other", (false, false))]
        {
            let pod = PodInfo { scheduler_name: name.into(), claims: ["data".into()].into(), ..PodInfo::default() };
            assert_eq!((profiles.get(&pod).is_some(), profiles.binds_volumes(&pod)), expected, "{name}");
        }
    }
}
