//! Command-line flags, with upstream's names. They override the configuration file.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use daemon::LogArgs;
use daemon::flags::BooleanArg as _;
use daemon::gates::Gates;
use gosyntax::duration::parse as duration;

use crate::config::LeaderElection;
use crate::pod_groups::Groups;

const GENERIC_WORKLOAD: &str = "GenericWorkload";
const GANG_SCHEDULING: &str = "GangScheduling";

fn feature_gates(text: &str) -> Result<Gates, String> {
    Gates::parse_kubernetes_gates(&text.replace("kube:", ""), &[GENERIC_WORKLOAD, GANG_SCHEDULING])
}

/// The Kubernetes scheduler: assigns pods to nodes
#[derive(Debug, Parser)]
#[command(name = "kube-scheduler", version = daemon::build_info::version(), args_override_self = true)]
#[command(args = daemon::flags::ignored(&[("leader-elect-resource-lock", &["leases"])]))]
#[command(args = daemon::flags::ignored(client::secure_port::IGNORED_SERVING_FLAGS))]
#[command(args = daemon::flags::refused(&[("write-config-to", &[], "the configuration cannot be exported")]))]
#[command(args = daemon::flags::refused(client::secure_port::REFUSED_SERVING_FLAGS))]
#[command(args = daemon::flags::common())]
pub struct Flags {
    /// The path to the configuration file (KubeSchedulerConfiguration v1)
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Path to the kubeconfig file. Defaults to clientConnection.kubeconfig, then to the in-cluster configuration
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Start a leader election client and gain leadership before executing the main loop
    #[arg(long, boolean())]
    pub leader_elect: Option<bool>,
    /// How long other candidates wait after the last Lease renewal before taking over leadership
    #[arg(long, value_parser = duration)]
    pub leader_elect_lease_duration: Option<Duration>,
    /// How long the leader retries renewing its Lease before it stops leading
    #[arg(long, value_parser = duration)]
    pub leader_elect_renew_deadline: Option<Duration>,
    /// How long to wait between attempts to acquire or renew leadership
    #[arg(long, value_parser = duration)]
    pub leader_elect_retry_period: Option<Duration>,
    /// Name of the Lease used for leader election
    #[arg(long)]
    pub leader_elect_resource_name: Option<String>,
    /// Namespace of the Lease used for leader election
    #[arg(long)]
    pub leader_elect_resource_namespace: Option<String>,
    #[command(flatten)]
    pub writes: client::rate::Args,
    /// Comma-separated feature gates. GenericWorkload=true makes pods wait for their PodGroup; GangScheduling=true also
    /// enforces the group's minCount
    #[arg(long, default_value = "", value_parser = feature_gates)]
    pub feature_gates: Gates,
    /// Directory in which to record recent scheduling decisions for pods annotated with coxswain.io/record-decisions.
    /// Read them with `kubeadm explain decision`
    #[arg(long)]
    pub record_decisions_dir: Option<PathBuf>,
    /// HTTPS port for health checks and metrics; 0 disables it
    #[arg(long, default_value_t = 10259)]
    pub secure_port: u16,
    #[command(flatten)]
    pub serving: client::secure_port::Args,
    #[command(flatten)]
    pub log: LogArgs,
    /// URL of the API server. Overrides the server in the kubeconfig
    #[arg(long, default_value = "", hide_default_value = true)]
    pub master: String,
    /// How long an unschedulable pod waits before it is retried when nothing relevant has changed; at least 1s
    #[arg(long, value_parser = duration, default_value = "5m0s")]
    pub pod_max_in_unschedulable_pods_duration: Duration,
    #[command(flatten)]
    pub candidacy: client::leader::candidate::Args,
    #[command(flatten)]
    emulation: daemon::emulation::Emulation,
}

impl Flags {
    /// Returns what `--emulated-version` and `--feature-gates` select.
    pub fn features(&self) -> features::Features {
        self.feature_gates.features(self.emulation.version())
    }

    /// Returns `None` if PodGroups are disabled.
    pub fn groups(&self) -> anyhow::Result<Option<Groups>> {
        let [groups, gangs] = [GENERIC_WORKLOAD, GANG_SCHEDULING].map(|gate| self.feature_gates.is_on(gate));
        anyhow::ensure!(groups || !gangs, "--feature-gates: {GANG_SCHEDULING} requires {GENERIC_WORKLOAD}=true");
        Ok(groups.then(|| Groups::new(gangs)))
    }

    /// Overrides the file's leader election settings with the flags, and validates the result.
    pub(crate) fn override_election(&self, config: &mut LeaderElection) -> anyhow::Result<()> {
        config.leader_elect = self.leader_elect.unwrap_or(config.leader_elect);
        config.lease_duration = self.leader_elect_lease_duration.unwrap_or(config.lease_duration);
        config.renew_deadline = self.leader_elect_renew_deadline.unwrap_or(config.renew_deadline);
        config.retry_period = self.leader_elect_retry_period.unwrap_or(config.retry_period);
        config.resource_name = self.leader_elect_resource_name.as_ref().unwrap_or(&config.resource_name).clone();
        let namespace = self.leader_elect_resource_namespace.as_ref();
        config.resource_namespace = namespace.unwrap_or(&config.resource_namespace).clone();
        self.candidacy.fit_defaults(config.lease_duration, &mut config.renew_deadline, &mut config.retry_period);
        config.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_upstream_flag_is_known() {
        let mut command = <Flags as clap::CommandFactory>::command();
        command.build();
        let names = include_str!("../testdata/upstream-flags.txt").lines().skip(1).flat_map(str::split_whitespace);
        let unknown =
            Vec::from_iter(names.filter(|name| command.get_arguments().all(|arg| arg.get_long() != Some(name))));
        assert!(unknown.is_empty(), "{unknown:?}");
    }
}
