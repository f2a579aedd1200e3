//! `--emulated-version`, which selects the Kubernetes version that a daemon behaves as.

use std::sync::OnceLock;

use clap::{Arg, ArgMatches, Command};
use features::Version;

const FLAG: &str = "emulated-version";

static REPORTED_VERSION: OnceLock<Version> = OnceLock::new();

/// Declares the flag. [`crate::flags::common`] includes it.
pub(crate) fn flag() -> Arg {
    let help = "Kubernetes version whose APIs and feature gate defaults apply: 1.36 (the default) or 1.37";
    Arg::new(FLAG).long(FLAG).value_name("VERSION").overrides_with(FLAG).value_parser(parse).help(help)
}

/// Parses a value of the flag: `1.37` or `kube=1.37`. An empty value selects the default.
///
/// # Errors
/// Fails if this release does not support the version.
pub fn parse(text: &str) -> Result<Version, String> {
    if text.is_empty() { Ok(Version::default()) } else { text.strip_prefix("kube=").unwrap_or(text).parse() }
}

/// The value of the flag. Flatten it into a command line that has [`crate::flags::common`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Emulation(Version);

impl Emulation {
    /// Returns the selected version.
    pub fn version(self) -> Version {
        self.0
    }
}

impl clap::FromArgMatches for Emulation {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.try_get_one(FLAG).ok().flatten().copied().unwrap_or_default()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.try_get_one(FLAG).ok().flatten().copied().unwrap_or(self.0);
        Ok(())
    }
}

impl clap::Args for Emulation {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Sets the version that this process shows in metrics and `/statusz`. Call it once, before creating metrics.
pub fn set_reported_version(version: Version) {
    REPORTED_VERSION.get_or_init(|| version);
}

/// Returns the version to show. Behavior must depend on a `Features` value instead.
pub fn reported() -> Version {
    REPORTED_VERSION.get().copied().unwrap_or_default()
}
