//! Traits through which a part of the kubelet declares what it uses.
//!
//! A function that needs one or two shared objects takes them as arguments. A part that needs more, or keeps them in a
//! task, lists their accessor traits with `dependencies!` and takes that trait as a trait object. The daemon and tests
//! implement the accessors with `provide!`.

use std::sync::atomic::AtomicBool;

use kubelet_config::settings::Settings;
use parking_lot::Mutex;

use crate::events::Events;
use crate::keyed_mutex::KeyedMutex;
use crate::machine::Machine;
use crate::metrics::Metrics;
use crate::node_cache::NodeCache;
use crate::object_cache::ObjectCache;

/// Declares accessor traits, and implements each for an `Arc` of any implementor.
#[macro_export]
macro_rules! accessors {
    ($($(#[$doc:meta])* pub trait $name:ident { fn $method:ident(&self) -> $output:ty; })+) => {$(
        $(#[$doc])*
        pub trait $name: Send + Sync {
            $(#[$doc])*
            fn $method(&self) -> $output;
        }

        impl<T: $name> $name for std::sync::Arc<T> {
            fn $method(&self) -> $output {
                T::$method(self)
            }
        }
    )+};
}

/// Declares a trait that combines others, and implements it for every type that implements them all.
#[macro_export]
macro_rules! dependencies {
    ($(#[$doc:meta])* pub trait $name:ident: $first:ident $(+ $rest:ident)* {}) => {
        $(#[$doc])*
        pub trait $name: $first $(+ $rest)* {}

        impl<T: $first $(+ $rest)*> $name for T {}
    };
}

/// Implements accessor traits for a type.
///
/// ```text
/// provide! {
///     Fixture, self;
///     HasSettings::settings -> &Settings = &self.settings;
///     HasApi::api -> Option<&kube::Client> = None;
/// }
/// ```
#[macro_export]
macro_rules! provide {
    ($owner:ty, $this:ident; $($name:ident::$method:ident -> $output:ty = $value:expr;)+) => {$(
        impl $name for $owner {
            fn $method(&$this) -> $output {
                $value
            }
        }
    )+};
}

accessors! {
    /// Provides the validated configuration.
    pub trait HasSettings { fn settings(&self) -> &Settings; }
    /// Provides the container runtime client.
    pub trait HasCri { fn cri(&self) -> &cri::Client; }
    /// Provides the API client, or `None` in standalone mode.
    pub trait HasApi { fn api(&self) -> Option<&kube::Client>; }
    /// Provides the event recorder.
    pub trait HasEvents { fn events(&self) -> &Events; }
    /// Provides the kubelet's metrics.
    pub trait HasMetrics { fn metrics(&self) -> &Metrics; }
    /// Provides the ConfigMap and Secret cache.
    pub trait HasObjects { fn objects(&self) -> &ObjectCache; }
    /// Provides the host's resources.
    pub trait HasMachine { fn machine(&self) -> &Machine; }
    /// Provides the cached Node object.
    pub trait HasNode { fn node(&self) -> &NodeCache; }
    /// Provides the locks of resources that pods share.
    pub trait HasLocks { fn locks(&self) -> &KeyedMutex; }
    /// Provides the node's current IP addresses.
    pub trait HasHostIps { fn host_ips(&self) -> Vec<String>; }
    /// Provides the state of the eviction thresholds.
    pub trait HasPressure { fn pressure(&self) -> &Mutex<podsync::eviction::ThresholdState>; }
    /// Provides the flag that is set during graceful node shutdown.
    pub trait HasShutdown { fn is_shutting_down(&self) -> &AtomicBool; }
}
