//! Flags and flag helpers that several daemons share.

use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};

use anyhow::ensure;
use clap::builder::{PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction};

/// Declares boolean flags with Go's syntax: `#[arg(long, default_value_t = false, boolean())]`.
pub trait BooleanArg {
    /// Accepts `--flag`, which means true, and `--flag=VALUE` with any of Go's spellings.
    fn boolean(self) -> Self;
}

impl BooleanArg for Arg {
    fn boolean(self) -> Self {
        optional_value(self).value_parser(spellings(&["true", "false"]).map(|text| gosyntax::TRUE.contains(&&*text)))
    }
}

/// Accepts `--flag`, which means true, and `--flag=VALUE`. The caller parses the value.
pub fn optional_value(flag: Arg) -> Arg {
    flag.action(ArgAction::Set).num_args(0..=1).require_equals(true).default_missing_value("true")
}

/// Accepts every spelling of the given booleans, and shows only the usual ones in help.
fn spellings(booleans: &[&'static str]) -> PossibleValuesParser {
    let aliases = |name| if name == "true" { &gosyntax::TRUE[1..] } else { &gosyntax::FALSE[1..] };
    PossibleValuesParser::new(booleans.iter().map(|&name| PossibleValue::new(name).aliases(aliases(name))))
}

fn compatibility_flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).value_name("VALUE").help_heading("Upstream compatibility flags").overrides_with(name)
}

/// Declares upstream flags without effect, each with the values that match this daemon's behavior. Other values are
/// refused. A flag that lists no values, or both booleans, accepts any value and logs one warning.
pub fn ignored(table: &[(&'static str, &'static [&'static str])]) -> Vec<Arg> {
    let flag = |&(name, values): &(&'static str, &'static [&'static str])| {
        let warn = move |value: String| {
            crate::telemetry::warn_once(format!("flag --{name} has no effect"));
            value
        };
        let ignored = || compatibility_flag(name).help("Has no effect; logs a warning");
        let fixed = || compatibility_flag(name).help("Only the listed values are supported");
        match values {
            [] => ignored().allow_negative_numbers(true).value_parser(StringValueParser::new().map(warn)),
            ["true" | "false", _] => optional_value(ignored()).value_parser(spellings(values).map(warn)),
            ["true" | "false", ..] => optional_value(fixed()).value_parser(spellings(values)),
            _ => fixed().value_parser(values.to_vec()),
        }
    };
    table.iter().map(flag).collect()
}

/// Declares upstream flags for missing features, each with its harmless values and the reason for refusing others.
/// The empty string is always harmless.
pub fn refused(table: &[(&'static str, &'static [&'static str], &'static str)]) -> Vec<Arg> {
    let flag = |&(name, harmless, reason): &(&'static str, &'static [&'static str], &'static str)| {
        let is_boolean = matches!(harmless, ["true" | "false", ..]);
        let check = move |value: &str| {
            let same = |other: &&str| {
                if is_boolean {
                    gosyntax::boolean(other) == gosyntax::boolean(value)
                } else {
                    let duration = |text| gosyntax::duration::parse(text).ok();
                    *other == value || duration(other).is_some_and(|other| Some(other) == duration(value))
                }
            };
            if value.is_empty() || harmless.iter().any(same) { Ok(value.to_owned()) } else { Err(reason) }
        };
        let help = match harmless {
            [] => format!("Not supported: {reason}"),
            _ => format!("Only {} is supported: {reason}", harmless.join(" or ")),
        };
        let flag = compatibility_flag(name).help(help).value_parser(check);
        if is_boolean { optional_value(flag) } else { flag }
    };
    table.iter().map(flag).collect()
}

/// The logging, metrics and version flags that upstream's daemons share.
pub fn common() -> Vec<Arg> {
    const USE_RELABELING_MESSAGE: &str = "metrics cannot be filtered; use relabeling in the scraper";
    let mut flags = ignored(&[
        ("log-flush-frequency", &[]),
        ("log-json-info-buffer-size", &[]),
        ("log-text-info-buffer-size", &[]),
        ("show-hidden-metrics-for-version", &[]),
        ("vmodule", &[]),
    ]);
    flags.extend(refused(&[
        ("allow-metric-labels", &[], USE_RELABELING_MESSAGE),
        ("allow-metric-labels-manifest", &[], USE_RELABELING_MESSAGE),
        ("disabled-metrics", &[], USE_RELABELING_MESSAGE),
        ("log-json-split-stream", &["false"], "all logs go to stderr"),
        ("log-text-split-stream", &["false"], "all logs go to stderr"),
        (
            "min-compatibility-version",
            &["1.35", "kube=1.35", "1.36", "kube=1.36"],
            "the compatibility version is fixed",
        ),
    ]));
    flags.push(crate::emulation::flag());
    flags
}

/// A daemon's command line `P`, with `--validate-only` added.
pub struct WithValidateOnly<P> {
    /// The daemon's own flags.
    pub line: P,
    /// Whether to exit after validation, without serving or writing anything.
    pub validate_only: bool,
}

const VALIDATE_ONLY: &str = "validate-only";

impl<P: clap::Parser> clap::CommandFactory for WithValidateOnly<P> {
    fn command() -> clap::Command {
        let flag = Arg::new(VALIDATE_ONLY).long(VALIDATE_ONLY).action(ArgAction::SetTrue);
        P::command().arg(flag.help("Validate the flags and configuration files, then exit").help_heading(None))
    }

    fn command_for_update() -> clap::Command {
        P::command_for_update()
    }
}

impl<P: clap::Parser> clap::FromArgMatches for WithValidateOnly<P> {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { line: P::from_arg_matches(matches)?, validate_only: matches.get_flag(VALIDATE_ONLY) })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        self.line.update_from_arg_matches(matches)
    }
}

impl<P: clap::Parser> clap::Parser for WithValidateOnly<P> {}

/// Returns the source address for packets to `towards` (`host:port`), or else that of the default route. No packet is
/// sent.
pub fn own_address(is_ipv6: bool, towards: Option<&str>) -> anyhow::Result<IpAddr> {
    // Documentation addresses (RFC 3849, RFC 5737), which only the default route matches.
    let (any, far_away) = if is_ipv6 { ("[::]:0", "[2001:db8::1]:9") } else { ("0.0.0.0:0", "203.0.113.1:9") };
    let socket = UdpSocket::bind(any)?;
    let others = towards.into_iter().chain([far_away]).flat_map(|other| other.to_socket_addrs().into_iter().flatten());
    let connected = others.filter(|other| other.is_ipv6() == is_ipv6).any(|other| socket.connect(other).is_ok());
    let own = socket.local_addr()?.ip();
    let is_local = matches!(own, IpAddr::V6(own) if own.is_unicast_link_local());
    ensure!(connected && !is_local, "this host has no {} default route", if is_ipv6 { "IPv6" } else { "IPv4" });
    Ok(own)
}

/// Returns the kernel's host name, or an empty string if it cannot be read.
pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(args = ignored(&[("profiling", &["false"])]))]
    struct Flags {
        #[arg(long, default_value_t = false, boolean())]
        on: bool,
    }

    #[test]
    fn booleans_accept_every_spelling_of_go() {
        for (flag, expected) in [
            ("--on", Some(true)),
            ("--on=True", Some(true)),
            ("--on=0", Some(false)),
            ("--on=yes", None),
            ("--profiling=False", Some(false)),
            ("--profiling=1", None),
        ] {
            assert_eq!(Flags::try_parse_from(["daemon", flag]).ok().map(|flags| flags.on), expected, "{flag}");
        }
    }

    #[test]
    fn refused_flags_accept_harmless_values_and_give_the_reason_otherwise() {
        let table = refused(&[("switch", &["false"], "no switch"), ("period", &["1m0s"], "fixed period")]);
        let command = clap::Command::new("daemon").args(table).args(common());
        let parse = |line: &str| command.clone().no_binary_name(true).try_get_matches_from(line.split(' '));
        parse("--switch=0 --period=60s --period= --vmodule=a=1 --vmodule b=2").expect("harmless values");
        for (line, reason) in [("--switch", "no switch"), ("--period=2m", "fixed period"), ("--period=x", "--period")] {
            let error = parse(line).expect_err(line).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[derive(Parser)]
    #[command(args = common())]
    struct EmulationLine {
        #[command(flatten)]
        emulation: crate::emulation::Emulation,
    }

    #[test]
    fn a_daemon_without_the_flag_stays_at_1_36() {
        let version = |flags: &str| {
            let line = EmulationLine::try_parse_from(std::iter::once("daemon").chain(flags.split_whitespace()));
            line.map(|line| line.emulation.version().minor()).map_err(|error| error.to_string())
        };
        assert_eq!(
            [version(""), version("--emulated-version="), version("--emulated-version=1.36")],
            [Ok(36), Ok(36), Ok(36)]
        );
        assert_eq!(version("--emulated-version=1.36 --emulated-version kube=1.37"), Ok(37));
        assert!(version("--emulated-version=1.35").expect_err("too old").contains("supports 1.36 and 1.37"));
    }
}
