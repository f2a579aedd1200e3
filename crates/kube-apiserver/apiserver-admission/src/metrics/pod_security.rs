//! Metrics of the PodSecurity plugin.

use api::table::Text;
use apiserver_model::metrics::{Counters, family};
use prometheus_client::registry::Registry;
use registry::pod_security::{Level, Standard, Version};

/// The labels of a write: its operation, `pod` or `controller`, and its subresource.
type RequestLabels = [&'static str; 3];

pub struct PodSecurityMetrics {
    evaluations: Counters<7>,
    exemptions: Counters<3>,
}

impl PodSecurityMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let all =
            ["decision", "policy_level", "policy_version", "mode", "request_operation", "resource", "subresource"];
        let [.., operation, resource, subresource] = all;
        let metrics = Self {
            evaluations: family(r, "pod_security_evaluations", "Number of PodSecurity policy evaluations", all),
            exemptions: family(
                r,
                "pod_security_exemptions",
                "Number of requests exempt from PodSecurity admission",
                [operation, resource, subresource],
            ),
        };
        for operation in ["create", "update"] {
            for resource in ["pod", "controller"] {
                metrics.exemptions.of([operation, resource, ""].map(Text::from));
            }
        }
        metrics
    }

    pub(crate) fn evaluated(&self, write: RequestLabels, mode: &'static str, standard: Standard, is_met: bool) {
        // Future versions share one series, because a namespace label can name any version.
        let own_minor = u64::from(daemon::emulation::reported().minor());
        let version: Text = match (standard.level, standard.version) {
            (Level::Privileged, _) | (_, Version::Latest) => "latest".into(),
            (_, Version::Minor(minor)) if minor <= own_minor => format!("v1.{minor}").into(),
            _ => "future".into(),
        };
        let [decision, level, mode] =
            [if is_met { "allow" } else { "deny" }, standard.level.name(), mode].map(Text::from);
        let [operation, resource, subresource] = write.map(Text::from);
        self.evaluations.of([decision, level, version, mode, operation, resource, subresource]).inc();
    }

    pub(crate) fn exempted(&self, write: RequestLabels) {
        self.exemptions.of(write.map(Text::from)).inc();
    }
}
