//! The view of a pod that the checks use, and their shared message helpers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    ContainerPort, Lifecycle, PodSecurityContext, PodSpec, Probe, SecurityContext, WindowsSecurityContextOptions,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

pub struct PodUnderCheck<'a> {
    pub metadata: &'a ObjectMeta,
    pub spec: &'a PodSpec,
    /// Init containers first, ephemeral ones last.
    pub containers: Vec<Container<'a>>,
}

/// The fields that all types of containers have.
pub struct Container<'a> {
    pub name: &'a str,
    pub security: Option<&'a SecurityContext>,
    pub ports: &'a [ContainerPort],
    pub probes: [Option<&'a Probe>; 3],
    pub lifecycle: Option<&'a Lifecycle>,
}

macro_rules! container {
    ($c:expr) => {
        Container {
            name: &$c.name,
            security: $c.security_context.as_ref(),
            ports: $c.ports.as_deref().unwrap_or_default(),
            probes: [$c.liveness_probe.as_ref(), $c.readiness_probe.as_ref(), $c.startup_probe.as_ref()],
            lifecycle: $c.lifecycle.as_ref(),
        }
    };
}

impl<'a> PodUnderCheck<'a> {
    pub fn new(metadata: &'a ObjectMeta, spec: &'a PodSpec) -> Self {
        let regular = spec.init_containers.iter().flatten().chain(&spec.containers).map(|c| container!(c));
        let containers = regular.chain(spec.ephemeral_containers.iter().flatten().map(|c| container!(c))).collect();
        Self { metadata, spec, containers }
    }

    pub fn security(&self) -> Option<&'a PodSecurityContext> {
        self.spec.security_context.as_ref()
    }

    /// Returns the names of the containers that satisfy `holds`.
    pub fn container_names_where(&self, holds: impl Fn(&Container<'a>) -> bool) -> Vec<&'a str> {
        self.containers.iter().filter(|c| holds(c)).map(|c| c.name).collect()
    }

    pub fn is_windows(&self) -> bool {
        self.spec.os.as_ref().is_some_and(|os| os.name == "windows")
    }

    /// Returns whether the pod runs in a user namespace.
    pub fn has_user_namespace(&self) -> bool {
        self.spec.host_users == Some(false)
    }

    pub fn windows_options(&self) -> Option<&'a WindowsSecurityContextOptions> {
        self.security()?.windows_options.as_ref()
    }
}

pub fn plural<'a>(one: &'a str, many: &'a str, count: usize) -> &'a str {
    if count == 1 { one } else { many }
}

/// Formats items like `"a", "b"`.
pub fn quoted<S: AsRef<str>>(items: impl IntoIterator<Item = S>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect();
    items.join(", ")
}

/// Formats names like `container "a"` or `containers "a", "b"`.
pub fn containers(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names))
}

/// Describes where a field is set, such as `pod and container "a"`. Returns `None` if it is set nowhere.
pub fn describe_where_set(pod: bool, names: &[&str]) -> Option<String> {
    let own = pod.then(|| "pod".to_owned());
    let parts: Vec<String> = own.into_iter().chain((!names.is_empty()).then(|| containers(names))).collect();
    (!parts.is_empty()).then(|| parts.join(" and "))
}

/// Formats a message like `container "a" uses hostPort 80`, in singular or plural.
pub fn describe_usage(names: &[&str], one: &str, many: &str, what: &BTreeSet<String>, list: &str) -> String {
    let uses = plural("uses", "use", names.len());
    format!("{} {uses} {} {list}", containers(names), plural(one, many, what.len()))
}
