//! `--emulated-version`, which selects the Kubernetes version that a daemon behaves as.

use std::sync::OnceLock;

use clap::{Arg, ArgMatches, Command};
use features::Version;

const FLAG: &str = "emulated-version";

static REPORTED: OnceLock<Version> = OnceLock::new();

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
pub fn report(version: Version) {
    REPORTED.get_or_init(|| version);
}

/// Returns the version to show. Behavior must depend on a `Features` value instead.
pub fn reported() -> Version {
    REPORTED.get().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(args = crate::flags::common())]
    struct Line {
        #[command(flatten)]
        emulation: Emulation,
    }

    #[test]
    fn a_daemon_without_the_flag_stays_at_1_36() {
        let version = |flags: &str| {
            let line = Line::try_parse_from(std::iter::once("daemon").chain(flags.split_whitespace()));
            line.map(|line| line.emulation.version().minor()).map_err(|error| error.to_string())
        };
        assert_eq!(
            [version(""), version("--emulated-version="), version("--emulated-version=1.36")],
            [Ok(36), Ok(36), Ok(36)]
        );
        assert_eq!(version("--emulated-version=1.36 --emulated-version kube=1.37"), Ok(37));
        assert!(version("--emulated-version=1.35").expect_err("too old").contains("supports 1.36 and 1.37"));
        assert_eq!(Version::default().git_version(), crate::VERSION);
    }
}
