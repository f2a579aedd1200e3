//! The versions that a host's daemons emulate, and how users and command lines name them. Pure.

use features::Version;
use serde::{Deserialize, Serialize};

/// The name of the daemons' flag.
pub const FLAG: &str = "emulated-version";
pub(crate) const API_SERVER: &str = "kube-apiserver";
pub(crate) const CONTROLLER_MANAGER: &str = "kube-controller-manager";
pub(crate) const SCHEDULER: &str = "kube-scheduler";
pub(crate) const KUBELET: &str = "kubelet";
/// The daemons that have the flag, in the order in which they restart. The kubelet is last, because its Node's
/// `kubeletVersion` tells other hosts that this one is done.
pub const DAEMONS: [&str; 5] = [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, "kube-proxy", KUBELET];

/// The versions of one host's daemons. They differ only on a control-plane node, during a move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Versions {
    /// The API server's version. On a worker, it equals `others`.
    #[serde(with = "text")]
    pub api_server: Version,
    /// The version of the other [`DAEMONS`]. It is never newer than `api_server`.
    #[serde(with = "text")]
    pub others: Version,
}

mod text {
    use features::Version;
    use serde::{Deserialize as _, Deserializer, Serializer};

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub fn serialize<S: Serializer>(version: &Version, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(version)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Version, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

impl Versions {
    /// Returns the versions of a host whose daemons all run at `version`.
    pub fn all(version: Version) -> Self {
        Self { api_server: version, others: version }
    }

    pub(crate) fn of_daemon(self, daemon: &str) -> Version {
        if daemon == API_SERVER { self.api_server } else { self.others }
    }

    /// Returns a daemon's [`FLAG`] argument. At 1.36 there is none, because earlier releases refuse it.
    pub fn argument(self, daemon: &str) -> Option<String> {
        let version = self.of_daemon(daemon);
        (DAEMONS.contains(&daemon) && version != Version::default()).then(|| format!("--{FLAG}={version}"))
    }
}

impl std::fmt::Display for Versions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self { api_server, others } if api_server == others => write!(out, "{others}"),
            Self { api_server, others } => write!(out, "{others} with its API server at {api_server}"),
        }
    }
}

/// Reads a version as kubeadm accepts it, with any patch release. A label such as `stable-1` names none.
pub fn parse_kubeadm_version(text: &str) -> Result<Option<Version>, String> {
    let version = text.trim_start_matches("stable-").trim_start_matches("latest-");
    if matches!(version, "stable" | "latest" | "1") {
        return Ok(None);
    }
    let minor = Vec::from_iter(version.trim_start_matches('v').split('.').take(2)).join(".");
    minor.parse().or_else(|_: String| text.parse()).map(Some)
}

/// Returns the version that a daemon's arguments select, if they have a valid [`FLAG`].
pub fn of_arguments<S: AsRef<str>>(arguments: &[S]) -> Option<Version> {
    daemon::emulation::parse(flag_values(arguments, FLAG).last()?).ok()
}

/// Returns the values of each `--name=value`.
pub(crate) fn flag_values<'a, S: AsRef<str>>(arguments: &'a [S], name: &'a str) -> impl Iterator<Item = &'a str> {
    arguments.iter().filter_map(move |word| word.as_ref().strip_prefix("--")?.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use features::Version::{V1_36, V1_37};

    use super::*;

    #[test]
    fn labels_name_no_version() {
        for (text, expected) in [
            ("stable-1", None),
            ("latest", None),
            ("v1.36.2", Some(V1_36)),
            ("stable-1.36", Some(V1_36)),
            ("v1.37.0+coxswain", Some(V1_37)),
        ] {
            assert_eq!(parse_kubeadm_version(text), Ok(expected));
        }
        assert!(
            parse_kubeadm_version("v1.35.0")
                .is_err_and(|error| error.contains("\"v1.35.0\"") && error.contains("1.36 and 1.37"))
        );
    }

    #[test]
    fn only_daemons_at_a_later_version_get_the_flag() -> anyhow::Result<()> {
        let versions: Versions = serde_json::from_str(r#"{"apiServer": "1.37", "others": "1.36"}"#)?;
        assert_eq!(
            DAEMONS.map(|daemon| versions.argument(daemon)),
            [Some("--emulated-version=1.37".into()), None, None, None, None]
        );
        assert_eq!(Versions::all(V1_37).argument("kube-store"), None);
        assert_eq!(of_arguments(&["--emulated-version=1.36", "--emulated-version=kube=1.37"]), Some(V1_37));
        Ok(())
    }
}
