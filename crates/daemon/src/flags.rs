//! What the command lines of several daemons have in common.

use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};

use anyhow::ensure;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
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

/// Flags of upstream's that choose something which is settled here, each with the values that ask for what is so anyway. Other
/// values are refused. Without any, the flag tunes something that does not exist here, and takes all.
pub fn settled(table: &[(&'static str, &'static [&'static str])]) -> Vec<Arg> {
    let flag = |&(name, values): &(&'static str, &'static [&'static str])| {
        let flag = Arg::new(name).long(name).value_name("VALUE").help_heading("Upstream compatibility flags");
        let flag = flag.help("Accepted for compatibility with upstream, with the listed values only; has no effect");
        match values {
            [] => flag.help("Accepted for compatibility with upstream; has no effect"),
            ["true" | "false", ..] => optional_value(flag).value_parser(spellings(values)),
            _ => flag.value_parser(values.to_vec()),
        }
    };
    table.iter().map(flag).collect()
}

/// The address of that family that packets for `host:port` would come from, or else those for far away; none is sent.
pub fn own_address(is_ipv6: bool, towards: Option<&str>) -> anyhow::Result<IpAddr> {
    // Addresses that are nobody's (RFC 3849, RFC 5737), and so behind the default route.
    let (any, far_away) = if is_ipv6 { ("[::]:0", "[2001:db8::1]:9") } else { ("0.0.0.0:0", "203.0.113.1:9") };
    let socket = UdpSocket::bind(any)?;
    let others = towards.into_iter().chain([far_away]).flat_map(|other| other.to_socket_addrs().into_iter().flatten());
    let connected = others.filter(|other| other.is_ipv6() == is_ipv6).any(|other| socket.connect(other).is_ok());
    let own = socket.local_addr()?.ip();
    let is_local = matches!(own, IpAddr::V6(own) if own.is_unicast_link_local());
    ensure!(connected && !is_local, "this host has no {} default route", if is_ipv6 { "IPv6" } else { "IPv4" });
    Ok(own)
}

/// As the kernel has it; empty if that cannot be read.
pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(args = settled(&[("profiling", &["false"])]))]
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
}
