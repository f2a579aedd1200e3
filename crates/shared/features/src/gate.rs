//! The feature gates that can be switched, with the version that turns each on.
//!
//! `daemon/data/feature-gates.txt` lists upstream's other gates, whose behavior is the same in all versions.

use crate::version::Version;

macro_rules! gates {
    ($($name:ident: $since:expr,)*) => {
        /// A feature gate that `--feature-gates` can switch in any version.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Gate {
            $(#[doc = concat!("Upstream's `", stringify!($name), "` gate.")] $name,)*
        }

        const TABLE: &[(Gate, &str, Option<Version>)] = &[$((Gate::$name, stringify!($name), $since),)*];
    };
}

const OFF: Option<Version> = None;
const ON_IN_1_37: Option<Version> = Some(Version::V1_37);

gates! {
    AllowUnsafeMalformedObjectDeletion: ON_IN_1_37,
    ClusterTrustBundle: ON_IN_1_37,
    ClusterTrustBundleProjection: ON_IN_1_37,
    DRADeviceTaintRules: ON_IN_1_37,
    EmptyDirVolumeMode: OFF,
    ExcludeAdmissionWebhookVirtualResources: ON_IN_1_37,
    HPAGeneration: ON_IN_1_37,
    HPAScaleToZero: ON_IN_1_37,
    ManifestBasedAdmissionControlConfig: ON_IN_1_37,
    MemoryQoS: ON_IN_1_37,
    PersistentVolumeClaimUnusedSinceTime: ON_IN_1_37,
    PodCertificateRequest: ON_IN_1_37,
    PodLevelResourcesFixDefaulting: ON_IN_1_37,
    PodsAPI: ON_IN_1_37,
    SELinuxMount: ON_IN_1_37,
    StorageCapacityScoring: ON_IN_1_37,
    StorageVersionMigrator: ON_IN_1_37,
    VolumeLimitScaling: ON_IN_1_37,
    WatchListCompression: ON_IN_1_37,
}

impl Gate {
    /// Returns all gates.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|&(gate, ..)| gate)
    }

    /// Finds a gate by upstream's name.
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|gate| gate.name() == name)
    }

    /// Returns upstream's name.
    pub fn name(self) -> &'static str {
        TABLE[self as usize].1
    }

    /// Returns the first version in which the gate is on by default.
    pub const fn default_on_since(self) -> Option<Version> {
        TABLE[self as usize].2
    }
}

/// The emulated version and the gates that are on. The default is 1.36 with its default gates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Features {
    version: Version,
    /// One bit for each gate.
    on: u64,
}

impl Default for Features {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Features {
    /// The features of a daemon without `--emulated-version` and `--feature-gates`.
    pub const DEFAULT: Self = Self::of(Version::V1_36);

    /// Returns the defaults of a version.
    pub const fn of(version: Version) -> Self {
        let (mut features, mut row) = (Self { version, on: 0 }, 0);
        while row < TABLE.len() {
            let (gate, _, since) = TABLE[row];
            features = features.with(gate, matches!(since, Some(since) if since.minor() <= version.minor()));
            row += 1;
        }
        features
    }

    /// Returns a copy with one gate switched.
    #[must_use]
    pub const fn with(self, gate: Gate, is_on: bool) -> Self {
        let bit = 1 << gate as u32;
        Self { on: if is_on { self.on | bit } else { self.on & !bit }, ..self }
    }

    /// Returns the emulated version.
    pub const fn version(self) -> Version {
        self.version
    }

    /// Returns whether a gate is on.
    pub const fn is_on(self, gate: Gate) -> bool {
        self.on & (1 << gate as u32) != 0
    }

    /// Like [`Self::is_on`], for a name in a data file. A name that is not a [`Gate`] is off.
    pub fn is_on_by_name(self, name: &str) -> bool {
        Gate::named(name).is_some_and(|gate| self.is_on(gate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_sets_defaults_that_a_flag_can_override() {
        assert!(Gate::all().all(|gate| !Features::DEFAULT.is_on(gate)));
        let latest = Features::of(Version::V1_37);
        assert!(latest.is_on(Gate::SELinuxMount) && !latest.is_on(Gate::EmptyDirVolumeMode));
        let switched = latest.with(Gate::SELinuxMount, false).with(Gate::EmptyDirVolumeMode, true);
        let changed = Vec::from_iter(Gate::all().filter(|gate| switched.is_on(*gate) != latest.is_on(*gate)));
        assert_eq!(changed, [Gate::EmptyDirVolumeMode, Gate::SELinuxMount]);
        assert!(latest.is_on_by_name("MemoryQoS") && !latest.is_on_by_name("Unknown"));
    }
}
