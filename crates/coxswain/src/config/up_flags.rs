//! Extends the public [`Flags`] and [`BuiltIn`], which cannot grow, with `--dns-pods` and `--disable proxy`.

use std::collections::BTreeSet;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use serde::{Deserialize, Deserializer};

use super::{BuiltIn, Flags};
use crate::switches::Requested;

/// A value of `--disable`, or of `disable` in the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Disable {
    Dns,
    Metrics,
    Podnet,
    LoadBalancer,
    Proxy,
}

impl Disable {
    fn built_in(self) -> Option<BuiltIn> {
        match self {
            Self::Dns => Some(BuiltIn::Dns),
            Self::Metrics => Some(BuiltIn::Metrics),
            Self::Podnet => Some(BuiltIn::Podnet),
            Self::LoadBalancer => Some(BuiltIn::LoadBalancer),
            Self::Proxy => None,
        }
    }
}

/// Reads the `disable` list without `proxy`, which [`disables_proxy`] reports.
pub fn built_ins<'de, D: Deserializer<'de>>(list: D) -> Result<BTreeSet<BuiltIn>, D::Error> {
    Ok(Vec::<Disable>::deserialize(list)?.into_iter().filter_map(Disable::built_in).collect())
}

/// Whether a valid configuration file lists `proxy` under `disable`.
pub fn disables_proxy(text: &str) -> bool {
    #[derive(Deserialize)]
    struct File {
        disable: Vec<Disable>,
    }
    let mut files = kubeadm::yaml_documents(text).into_iter().filter_map(|one| daemon::config::yaml::<File>(&one).ok());
    files.any(|file| file.disable.contains(&Disable::Proxy))
}

/// All flags of `coxswain up`.
#[derive(Debug)]
pub struct UpFlags {
    pub flags: Flags,
    pub switches: Requested,
}

impl Args for UpFlags {
    fn augment_args(command: Command) -> Command {
        let dns_pods = Arg::new("dns_pods")
            .long("dns-pods")
            .value_name("BOOL")
            .value_parser(clap::value_parser!(bool))
            .num_args(0..=1)
            .default_missing_value("true")
            .help(
                "Run cluster DNS as pods, which another CNI plugin's NetworkPolicies can select [default: true for a \
                 new cluster without podnet]",
            );
        let command = Flags::augment_args(command);
        command.mut_arg("disable", |arg| arg.value_parser(clap::value_parser!(Disable))).arg(dns_pods)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for UpFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut matches = matches.clone();
        let disable = matches.remove_many::<Disable>("disable").map(Vec::from_iter);
        let no_proxy = disable.as_ref().map(|list| list.contains(&Disable::Proxy));
        let switches = Requested { no_proxy, dns_pods: matches.remove_one("dns_pods") };
        let disable = disable.map(|list| list.into_iter().filter_map(Disable::built_in).collect());
        Ok(Self { flags: Flags { disable, ..Flags::from_arg_matches(&matches)? }, switches })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_is_disabled_like_the_other_built_ins() -> anyhow::Result<()> {
        for (line, disable, no_proxy, dns_pods) in [
            ("up", None, None, None),
            ("up --disable --dns-pods", Some(vec![]), Some(false), Some(true)),
            ("up --disable proxy,dns --dns-pods=false", Some(vec![BuiltIn::Dns]), Some(true), Some(false)),
        ] {
            let matches = UpFlags::augment_args(Command::new("up")).try_get_matches_from(line.split(' '))?;
            let UpFlags { flags, switches } = UpFlags::from_arg_matches(&matches)?;
            assert_eq!((flags.disable, switches), (disable, Requested { no_proxy, dns_pods }), "{line}");
        }
        let file = "---\r\nnodes: 2\r\ndisable: [proxy, dns]\r\n---\r\n";
        assert_eq!(crate::config::Config::parse(file)?.disable, [BuiltIn::Dns].into());
        assert_eq!([file, "disable: [dns]", "disable:", ""].map(disables_proxy), [true, false, false, false]);
        Ok(())
    }
}
