//! The Pod Security Standards: the policy in a namespace's labels, and the violations of a pod.
//!
//! A standard is a level and a version. Restricted includes all baseline checks, except those that a stricter check
//! replaces. A check can have several revisions, and the newest one that is not later than the version applies.

mod checks;
mod subject;

use std::collections::BTreeMap;
use std::fmt;

use api::field::{Error, ErrorList, Path};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::validation::text;
use checks::{Check, TABLE};
use subject::PodUnderCheck;

pub const PREFIX: &str = "pod-security.kubernetes.io/";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// The minor version of Kubernetes 1 whose checks apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Minor(u64),
    Latest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub version: Version,
}

/// The standard for each mode, from the labels of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
}

/// A violation: a short reason such as `privileged`, and its details.
#[derive(Clone, Debug, PartialEq)]
pub struct Violation {
    pub reason: &'static str,
    pub detail: String,
}

impl Default for Policy {
    fn default() -> Self {
        let all = Standard { level: Level::Privileged, version: Version::Latest };
        Self { enforce: all, audit: all, warn: all }
    }
}

impl Policy {
    pub fn of<'a>(label: impl Fn(&str) -> Option<&'a str>) -> (Self, ErrorList) {
        Self::default().with_namespace_labels(label)
    }

    /// Returns this policy, overridden by a namespace's labels. An invalid label selects the strictest standard for
    /// enforcement, and none for warnings.
    pub fn with_namespace_labels<'a>(self, label: impl Fn(&str) -> Option<&'a str>) -> (Self, ErrorList) {
        let mut errs = ErrorList::new();
        let mut standard = |mode: &str, default: Standard, otherwise: Level| {
            let mut read = |name: String, parse: &dyn Fn(&str) -> Result<(), &'static str>| {
                let name = format!("{PREFIX}{name}");
                if let Some((value, why)) = label(&name).and_then(|value| Some((value, parse(value).err()?))) {
                    errs.push(Error::invalid(&Path::new("metadata").child("labels").key(&name), value, why));
                }
                label(&name)
            };
            let level = read(mode.to_owned(), &|value| Level::parse(value).map(drop));
            let version = read(format!("{mode}-version"), &|value| Version::parse(value).map(drop));
            Standard {
                level: level.map_or(default.level, |value| Level::parse(value).unwrap_or(otherwise)),
                version: version.map_or(default.version, |value| Version::parse(value).unwrap_or(Version::Latest)),
            }
        };
        let enforce = standard("enforce", self.enforce, Level::Restricted);
        let audit = standard("audit", self.audit, Level::Privileged);
        let mut warn = standard("warn", self.warn, Level::Privileged);
        // Warnings default to the enforced level. Otherwise a Deployment would be accepted silently, and its pods
        // rejected.
        let given = |name: &str| label(&format!("{PREFIX}{name}"));
        let enforced = given("enforce").and_then(|level| Level::parse(level).ok());
        if given("warn").is_none() && enforced.is_some_and(|level| level > warn.level) {
            warn = Standard { version: given("warn-version").map_or(enforce.version, |_| warn.version), ..enforce };
        }
        (Self { enforce, audit, warn }, errs)
    }
}

impl Level {
    pub fn name(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "privileged" => Ok(Self::Privileged),
            "baseline" => Ok(Self::Baseline),
            "restricted" => Ok(Self::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

impl Version {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let minor = |text: &str| {
            let digits = text.strip_prefix("v1.").filter(|d| *d == "0" || !d.starts_with(['0', '+']))?;
            digits.parse().ok().map(Self::Minor)
        };
        if text == "latest" { Ok(Self::Latest) } else { minor(text).ok_or("must be \"latest\" or \"v1.x\"") }
    }

    fn is_since(self, minor: u64) -> bool {
        match self {
            Self::Minor(own) => own >= minor,
            Self::Latest => true,
        }
    }
}

impl Standard {
    /// Returns the standard that a server of this version checks: `latest` and later versions mean its own.
    #[must_use]
    pub fn for_server_version(self, server: features::Version) -> Self {
        let minor = server.minor().into();
        if self.version.is_since(minor) { Self { version: Version::Minor(minor), ..self } } else { self }
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.level.name())?;
        match self.version {
            Version::Minor(minor) => write!(f, ":v1.{minor}"),
            Version::Latest => f.write_str(":latest"),
        }
    }
}

/// Returns the violations of a standard in a pod or pod template.
pub fn check(standard: Standard, metadata: &ObjectMeta, spec: &PodSpec) -> Vec<Violation> {
    let pod = PodUnderCheck::new(metadata, spec);
    let applies = |check: &&Check| check.level <= standard.level && check.revision(standard.version).is_some();
    let replaced: Vec<&str> = TABLE.iter().filter(applies).flat_map(|check| check.replaces).copied().collect();
    let applicable = TABLE.iter().filter(applies).filter(|check| !replaced.contains(&check.id));
    applicable.filter_map(|check| check.revision(standard.version)?(&pod)).collect()
}

/// Formats violations like `privileged (container "c" must not set securityContext.privileged=true), hostPort (..)`
pub fn details(findings: &[Violation]) -> String {
    let one = |finding: &Violation| format!("{} ({})", finding.reason, finding.detail);
    findings.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Returns the warnings about the pods of a namespace that violate a new standard, on a server of the given version.
pub fn warnings(
    server: features::Version,
    namespace: &str,
    standard: Standard,
    pods: impl IntoIterator<Item = Pod>,
) -> Vec<String> {
    let mut violating: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let findings = check(standard.for_server_version(server), &pod.metadata, spec);
        if !findings.is_empty() {
            let reasons: Vec<&str> = findings.iter().map(|finding| finding.reason).collect();
            violating.entry(reasons.join(", ")).or_default().push(text(&pod.metadata.name).to_owned());
        }
    }
    let mut out = Vec::new();
    if !violating.is_empty() {
        let subject = format!("existing pods in namespace {namespace:?}");
        out.push(format!("{subject} violate the new PodSecurity enforce level \"{standard}\""));
    }
    let mut each: Vec<String> =
        violating.into_iter().map(|(reasons, names)| summarize_pods(&names, &reasons)).collect();
    each.sort();
    out.extend(each);
    out
}

fn summarize_pods(names: &[String], reasons: &str) -> String {
    let first = names.iter().min().map_or("", String::as_str);
    match names.len() {
        1 => format!("{first}: {reasons}"),
        2 => format!("{first} (and 1 other pod): {reasons}"),
        more => format!("{first} (and {} other pods): {reasons}", more - 1),
    }
}

#[cfg(test)]
mod tests;
