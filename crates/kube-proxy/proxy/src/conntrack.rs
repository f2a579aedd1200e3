//! Sets the size and the timeouts of the conntrack table, because the kernel's defaults do not suit a node.

use jiff::SignedDuration;
use serde::Deserialize;

/// Zero leaves a setting as it is.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Conntrack {
    pub max_per_core: Option<u32>,
    pub min: Option<u32>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize_optional")]
    pub tcp_established_timeout: Option<SignedDuration>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize_optional")]
    pub tcp_close_wait_timeout: Option<SignedDuration>,
    pub tcp_be_liberal: bool,
    #[serde(deserialize_with = "gosyntax::duration::deserialize_optional")]
    pub udp_timeout: Option<SignedDuration>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize_optional")]
    pub udp_stream_timeout: Option<SignedDuration>,
}

impl Conntrack {
    /// Returns the sysctls to set, named without `nf_conntrack_`, with upstream's defaults.
    fn settings(&self, cores: i64) -> impl Iterator<Item = (&'static str, i64)> {
        let seconds = |given: Option<SignedDuration>, default| given.map_or(default, |given| given.as_secs());
        let most = i64::from(self.max_per_core.unwrap_or(32_768)) * cores;
        let all = [
            ("max", if most == 0 { 0 } else { most.max(self.min.unwrap_or(131_072).into()) }),
            ("tcp_timeout_established", seconds(self.tcp_established_timeout, 86_400)),
            ("tcp_timeout_close_wait", seconds(self.tcp_close_wait_timeout, 3600)),
            ("tcp_be_liberal", self.tcp_be_liberal.into()),
            ("udp_timeout", seconds(self.udp_timeout, 0)),
            ("udp_timeout_stream", seconds(self.udp_stream_timeout, 0)),
        ];
        all.into_iter().filter(|(_, value)| *value > 0)
    }

    /// Writes the sysctls. The maximum is only ever raised, which works only in the host's network namespace.
    pub async fn apply(&self) {
        // The sysctls exist only once the kernel module is loaded, which this first request causes.
        let _ = netfilter::conntrack::delete_udp(false, |_, _| false).await;
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as i64);
        for (name, value) in self.settings(cores) {
            let path = format!("/proc/sys/net/netfilter/nf_conntrack_{name}");
            let now = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            let is_due = if name == "max" { now < Some(value) } else { now != Some(value) };
            if is_due && let Err(error) = std::fs::write(&path, value.to_string()) {
                tracing::warn!(%error, path, value, "failed to set conntrack sysctl");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_selects_the_default_and_zero_keeps_the_sysctl() {
        let of = |yaml| {
            Vec::from_iter(daemon::config::yaml::<Conntrack>(yaml).expect("valid").settings(2).map(|(_, value)| value))
        };
        assert_eq!(of("{maxPerCore: null, tcpCloseWaitTimeout: null, udpTimeout: 0s}"), [131_072, 86_400, 3600]);
        assert_eq!(of("{maxPerCore: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 1m0s}"), [60]);
    }
}
