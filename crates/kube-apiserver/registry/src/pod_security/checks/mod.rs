//! The table of Pod Security checks. Each check has one row and one file.

mod allow_privilege_escalation;
mod app_armor;
mod capabilities_baseline;
mod capabilities_restricted;
mod host_namespaces;
mod host_path_volumes;
mod host_ports;
mod host_probes;
mod privileged;
mod proc_mount;
mod restricted_volumes;
mod run_as_non_root;
mod run_as_user;
mod se_linux;
mod seccomp_baseline;
mod seccomp_restricted;
mod sysctls;
mod windows_host_process;

use super::subject::PodUnderCheck;
use super::{Level, Version, Violation};

type Rule = fn(&PodUnderCheck<'_>) -> Option<Violation>;

pub struct Check {
    /// Upstream's ID of the check.
    pub id: &'static str,
    pub level: Level,
    /// Each revision with the minor version from which it applies, the newest last.
    pub revisions: &'static [(u64, Rule)],
    /// The baseline checks that this one replaces.
    pub replaces: &'static [&'static str],
}

impl Check {
    pub fn revision(&self, version: Version) -> Option<Rule> {
        self.revisions.iter().rev().find(|(since, _)| version.is_since(*since)).map(|(_, rule)| *rule)
    }
}

const fn baseline(id: &'static str, revisions: &'static [(u64, Rule)]) -> Check {
    Check { id, level: Level::Baseline, revisions, replaces: &[] }
}

const fn restricted(id: &'static str, replaces: &'static [&'static str], revisions: &'static [(u64, Rule)]) -> Check {
    Check { id, level: Level::Restricted, revisions, replaces }
}

/// In the order in which violations are reported.
pub static TABLE: &[Check] = &[
    baseline("appArmorProfile", &[(0, app_armor::check)]),
    baseline("capabilities_baseline", &[(0, capabilities_baseline::check)]),
    baseline("hostNamespaces", &[(0, host_namespaces::check)]),
    baseline("hostPathVolumes", &[(0, host_path_volumes::check)]),
    baseline("hostPorts", &[(0, host_ports::check)]),
    baseline("hostProbesAndHostLifecycle", &[(34, host_probes::check)]),
    baseline("privileged", &[(0, privileged::check)]),
    baseline("procMount", &[(0, proc_mount::check), (35, proc_mount::check_unless_user_namespace)]),
    baseline("seLinuxOptions", &[(0, se_linux::check_since_v1_0), (31, se_linux::check_since_v1_31)]),
    baseline(
        "seccompProfile_baseline",
        &[(0, seccomp_baseline::check_since_v1_0), (19, seccomp_baseline::check_since_v1_19)],
    ),
    baseline(
        "sysctls",
        &[
            (0, sysctls::check_since_v1_0),
            (27, sysctls::check_since_v1_27),
            (29, sysctls::check_since_v1_29),
            (32, sysctls::check_since_v1_32),
            (37, sysctls::check_since_v1_37),
        ],
    ),
    baseline("windowsHostProcess", &[(0, windows_host_process::check)]),
    restricted(
        "allowPrivilegeEscalation",
        &[],
        &[(8, allow_privilege_escalation::check), (25, allow_privilege_escalation::check_linux)],
    ),
    restricted(
        "capabilities_restricted",
        &["capabilities_baseline"],
        &[(22, capabilities_restricted::check), (25, capabilities_restricted::check_linux)],
    ),
    restricted("procMount_restricted", &["procMount"], &[(35, proc_mount::check)]),
    restricted("restrictedVolumes", &["hostPathVolumes"], &[(0, restricted_volumes::check)]),
    restricted("runAsNonRoot", &[], &[(0, run_as_non_root::check), (35, run_as_non_root::check_unless_user_namespace)]),
    restricted("runAsUser", &[], &[(23, run_as_user::check), (35, run_as_user::check_unless_user_namespace)]),
    restricted(
        "seccompProfile_restricted",
        &["seccompProfile_baseline"],
        &[(19, seccomp_restricted::check), (25, seccomp_restricted::check_linux)],
    ),
];
