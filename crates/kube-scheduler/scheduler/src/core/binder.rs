//! The extension points at which a plugin holds state or writes to the API: `reserve`, `preBind`, `bind` and
//! `postBind`.
//!
//! Such a plugin implements [`Binder`] under the same name as its `Plugin` in the `scheduling` crate. It has a file
//! here and a row in [`TABLE`]. A waiting pod passes `reserve` and `permit` again whenever it is requeued, so a binder
//! must be idempotent.
//!
//! This module is part of `core` because [`Binder::reserve`] receives the [`Core`] that calls it.

mod default_binder;
mod dynamic_resources;
mod volume_binding;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use scheduling::extension_point::Point;
use scheduling::{PodInfo, Profile};

use super::{Binding, Core, Effect};
use crate::metrics::Metrics;
use crate::profiles::Profiles;
use crate::writer::{BindResult, Writer};

/// The built-in binders, in the order in which they run. Devices come before volumes, because an allocation can be
/// undone and provisioning cannot. `DefaultBinder` accepts every pod, so it is last.
pub const TABLE: &[&dyn Binder] =
    &[&dynamic_resources::DynamicResources, &volume_binding::VolumeBinding, &default_binder::DefaultBinder];

/// The API requests of a binder, or `None` if it skips the pod. An error appears in the pod's events and status.
pub type BinderFuture<'a, T = ()> = Option<BoxFuture<'a, Result<T, String>>>;

/// The default implementations do nothing.
pub trait Binder: Debug + Sync {
    fn name(&self) -> &'static str;

    /// Reserves resources for the pod. Returning an effect means that the pod cannot be bound yet. The binder must then
    /// have reserved the node, and must make sure that the pod returns to the queue.
    fn reserve(
        &self,
        _core: &mut Core,
        _pod: &Arc<PodInfo>,
        _node: &Arc<str>,
        _now: Instant,
    ) -> Result<Option<Effect>, String> {
        Ok(None)
    }

    /// Called when the pod will not be bound to the node. All binders run in reverse order, even if `reserve` did not.
    fn unreserve(&self, _uid: &str, _node: &str) {}

    fn pre_bind<'a>(&self, _writer: &'a Writer, _binding: &'a Binding) -> BinderFuture<'a> {
        None
    }

    /// The first binder that returns requests binds the pod. An extender with a `bindVerb` takes precedence.
    fn bind<'a>(&self, _writer: &'a Writer, _binding: &'a Binding) -> BinderFuture<'a, BindResult> {
        None
    }

    /// A failure is only logged.
    fn post_bind<'a>(&self, _writer: &'a Writer, _binding: &'a Binding) -> BinderFuture<'a> {
        None
    }
}

/// The binders that one profile enables, by extension point.
#[derive(Debug)]
pub struct Binders {
    pub reserve: Vec<&'static dyn Binder>,
    pub pre_bind: Vec<&'static dyn Binder>,
    pub bind: Vec<&'static dyn Binder>,
    pub post_bind: Vec<&'static dyn Binder>,
}

impl Binders {
    pub fn new(profile: &Profile, table: &[&'static dyn Binder]) -> Self {
        let at = |point| table.iter().copied().filter(|binder| profile.has_plugin(point, binder.name())).collect();
        Self {
            reserve: at(Point::Reserve),
            pre_bind: at(Point::PreBind),
            bind: at(Point::Bind),
            post_bind: at(Point::PostBind),
        }
    }
}

/// The binders of every profile, by scheduler name.
pub(super) struct ProfileBinders(Vec<(Box<str>, Arc<Binders>)>);

impl ProfileBinders {
    pub fn new(profiles: &Profiles, table: &[&'static dyn Binder]) -> Self {
        let binders = |profile: &Profile| (profile.scheduler_name.clone(), Arc::new(Binders::new(profile, table)));
        Self(profiles.iter().map(binders).collect())
    }

    pub fn get(&self, pod: &PodInfo) -> Option<&Arc<Binders>> {
        self.0.iter().find(|(name, _)| *name == pod.scheduler_name).map(|(_, binders)| binders)
    }

    /// Runs `unreserve` for the pod's profile, in reverse order.
    pub fn unreserve(&self, pod: &PodInfo, node: &str, metrics: &Metrics) {
        let binders = self.get(pod).into_iter().flat_map(|binders| binders.reserve.iter().rev());
        let started = Instant::now();
        binders.for_each(|binder| binder.unreserve(&pod.uid, node));
        metrics.record_extension_point("Unreserve", "Success", &pod.scheduler_name, started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use scheduling::profile::ProfileConfig;

    use super::*;

    #[test]
    fn each_plugin_at_these_points_has_a_binder() {
        let profile = Profile::default();
        let Binders { reserve, pre_bind, bind, post_bind } = Binders::new(&profile, TABLE);
        let points = [Point::Reserve, Point::PreBind, Point::Bind, Point::PostBind];
        assert_eq!(
            [reserve, pre_bind, bind, post_bind].map(|all| all.len()),
            points.map(|point| profile.plugins_at(point).count())
        );
    }

    #[test]
    fn a_pod_gets_the_binders_of_its_profile() {
        let mut config = ProfileConfig { scheduler_name: Some("no-volumes".into()), ..ProfileConfig::default() };
        config.multi_point.disabled = vec!["VolumeBinding".into()];
        let profiles = Profiles::new(vec![Profile::default(), Profile::new(&config).expect("a valid profile")]);
        let binders = ProfileBinders::new(&profiles, TABLE);
        let at_reserve = |name: &str| {
            let pod = PodInfo { scheduler_name: name.into(), ..PodInfo::default() };
            binders.get(&pod).map(|binders| binders.reserve.len())
        };
        assert_eq!(["default-scheduler", "no-volumes", "other"].map(at_reserve), [Some(2), Some(1), None]);
    }
}
