//! Decides whether a changed field explains a problem. Fields have the `path`, `before` and `after` of the timeline.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::findings::problem::Problem;
use crate::findings::report::{Cause, Reference};
use crate::syntax::address::mentions;

/// How well a field explains a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relevance {
    /// The program depends on the field.
    Possible,
    /// The field is the usual reason for this cause.
    Typical,
    /// The error names the field or its new value.
    Named,
}

/// Parts of the names of the fields that a running program depends on.
const PROGRAM_FIELDS: [&str; 15] = [
    "image",
    "command",
    "args",
    "env",
    "volume",
    "workingDir",
    "securityContext",
    "lifecycle",
    "serviceAccount",
    "automount",
    "dns",
    "hostAliases",
    "hostNetwork",
    "runtimeClass",
    "enableServiceLinks",
];
/// Substrings of scheduling field names, each with a word of the scheduler's message that such a field can cause.
const PLACEMENT_FIELDS: [(&[&str], &str); 5] = [
    (&["nodeSelector", "ffinity"], "affinity"),
    (&["toleration"], "taint"),
    (&["topologySpread"], "spread"),
    (&["hostPort", "hostNetwork"], "free ports"),
    (&["Claim"], "volume"),
];
/// Shorter words of a changed value are not looked for in the log, because they could occur there by chance.
const MIN_LOGGED_BYTES: usize = 4;

pub fn is_workload(kind: &str) -> bool {
    matches!(kind, "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" | "CronJob" | "Job" | "Pod")
}

/// Whether the cause is in how a container's program behaves.
fn is_about_program(cause: Cause) -> bool {
    use Cause::{ContainerFailed, ContainerStart, CrashLoop, HTTPError, InitContainer, JobFailed, LogErrors};
    use Cause::{LivenessProbe, OOMKilled, PortClosed, ReadinessProbe, Restarting, StartupProbe};
    matches!(cause, CrashLoop | ContainerFailed | ContainerStart | InitContainer | JobFailed | OOMKilled | Restarting)
        || matches!(cause, LivenessProbe | ReadinessProbe | StartupProbe | HTTPError | LogErrors | PortClosed)
}

fn is_missing(cause: Cause) -> bool {
    use Cause::{MissingConfigMap, MissingIngressClass, MissingKey, MissingPVC, MissingSecret, MissingService};
    matches!(cause, MissingConfigMap | MissingIngressClass | MissingKey | MissingPVC | MissingSecret | MissingService)
        || cause == Cause::MissingReference
}

struct ChangedField<'a> {
    value: &'a Value,
    path: &'a str,
    problem: &'a Problem,
}

/// Rates a field of `object`, or returns `None` if it cannot lead to the problem.
pub fn field_relevance(object: &Reference, field: &Value, problem: &Problem) -> Option<Relevance> {
    let field = ChangedField { value: field, path: field.text("/path"), problem };
    let (kind, cause) = (&*object.kind, problem.cause);
    let is_blamed = problem.meta.blamed.contains(object);
    let is_owner = problem.meta.owner.as_ref().is_some_and(|it| it.refers_to(kind, &object.namespace, &object.name));
    let service = problem.path.iter().rposition(|step| step.kind == "Service").unwrap_or(0);
    match cause {
        Cause::NodeNotReady | Cause::NodePressure | Cause::WrongClock | Cause::VolumeNodeLost => return None,
        Cause::DuplicatePodIP | Cause::PodNetwork => return None,
        Cause::Finalizer | Cause::StuckTerminating => return None,
        _ => {}
    }
    match kind {
        "Node" => field.node_field_matches().then_some(Relevance::Named),
        "Namespace" => (cause == Cause::PodSecurity && field.path.contains("pod-security.kubernetes.io/enforce"))
            .then_some(Relevance::Typical),
        _ if field.path.starts_with("metadata") && !(kind == "Pod" && field.path.starts_with("metadata.labels")) => {
            None
        }
        // A change of a client explains a Service's failure only if it made the client use that Service.
        _ if !is_blamed && problem.path[..service].contains(object) => {
            field.introduces_failing_reference().then_some(Relevance::Named)
        }
        "ConfigMap" | "Secret" => field.data_relevance(is_blamed),
        "ResourceQuota" => {
            let resource = field.path.strip_prefix("spec.hard.")?;
            let is_reached = field.is_in_evidence(resource) || cause != Cause::Quota;
            (field.is_lowered() && is_reached).then_some(Relevance::Typical)
        }
        "Service" if is_blamed || problem.object.kind != "Pod" => field.service_relevance(),
        _ if is_workload(kind) => field.workload_relevance(),
        _ if is_blamed => Some(Relevance::Typical),
        _ if field.introduces_failing_reference() => Some(Relevance::Named),
        // A resource that only refers to a failing one matters if the reference changed.
        _ if problem.object.is_custom() && object.kind != problem.object.kind && !is_blamed && !is_owner => {
            (field.value.text("/after") == problem.object.name).then_some(Relevance::Possible)
        }
        _ => ((*object == problem.object || object.is_custom()) && !is_missing(cause)).then_some(Relevance::Possible),
    }
}

impl ChangedField<'_> {
    /// Whether the field, or one inside an added or removed item, has one of `names` in its name.
    fn has(&self, names: &[&str]) -> bool {
        // Ignore the list item names in brackets, which are arbitrary.
        let path = String::from_iter(self.path.split(['[', ']']).step_by(2));
        let nested = ["/before", "/after"].map(|at| self.value.text(at)).into_iter().filter(|it| is_nested(it));
        nested.chain([path.as_str()]).any(|text| names.iter().any(|name| text.contains(name)))
    }

    fn is_raised(&self) -> bool {
        self.value.quantity("/after") > self.value.quantity("/before")
    }

    /// Returns whether a limit was lowered. An absent limit counts as unlimited.
    fn is_lowered(&self) -> bool {
        let [before, after] = ["/before", "/after"].map(|at| self.value.quantity(at).unwrap_or(f64::INFINITY));
        after < before
    }

    fn is_in_evidence(&self, text: &str) -> bool {
        self.problem.evidence.iter().any(|line| mentions(&line.to_lowercase(), &text.to_lowercase()))
    }

    /// The words that the value did not have before.
    fn new_words(&self) -> impl Iterator<Item = &str> {
        let words = self.value.text("/after").split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'));
        words.filter(|word| !word.is_empty() && !mentions(self.value.text("/before"), word))
    }

    /// Whether the new value introduces the object, key or port that the problem is about.
    fn introduces_failing_reference(&self) -> bool {
        let Problem { cause, summary, path, meta, .. } = self.problem;
        let is_new =
            |name: &str| mentions(self.value.text("/after"), name) && !mentions(self.value.text("/before"), name);
        let is_subject = match cause {
            Cause::MissingKey => missing_key(self.problem).is_some_and(is_new),
            Cause::WrongPort => self.new_words().any(|word| word.parse::<u16>().is_ok() && mentions(summary, word)),
            _ => false,
        };
        let services = path.iter().filter(|step| step.kind == "Service");
        is_subject || meta.blamed.iter().chain(services).any(|object| is_new(&object.name))
    }

    /// Whether a logged error mentions the variable, the key, or a word that the change added to the value.
    fn is_mentioned_in_log(&self) -> bool {
        let variable = self.path.split_once(".env[").and_then(|(_, rest)| rest.split(']').next());
        let words = self.new_words().filter(|_| !is_nested(self.value.text("/after")));
        let mut names = variable.into_iter().chain(self.path.strip_prefix("data.")).chain(words);
        names.any(|name| {
            name.len() >= MIN_LOGGED_BYTES
                && !matches!(name, "true" | "false")
                && self.problem.meta.errors.iter().any(|line| mentions(line, name))
        })
    }

    fn node_field_matches(&self) -> bool {
        if self.problem.cause != Cause::Unschedulable {
            false
        } else if self.path == "spec.unschedulable" {
            self.value.text("/after") == "true" && self.is_in_evidence("cordoned")
        } else if let Some(label) = self.path.strip_prefix("metadata.labels.") {
            self.is_in_evidence(&format!("lacks label {label}={}", self.value.text("/before")))
        } else {
            let reasons = self.problem.evidence.iter().flat_map(|line| line.split("untolerated taint ").skip(1));
            let mut keys = reasons.filter_map(|rest| rest.split(['=', ':']).next());
            self.path.starts_with("spec.taints")
                && keys.any(|key| self.value.text("/after").contains(key) && !self.value.text("/before").contains(key))
        }
    }

    fn data_relevance(&self, is_blamed: bool) -> Option<Relevance> {
        let (_, key) = self.path.split_once('.')?;
        match self.problem.cause {
            Cause::MissingKey => (is_blamed && missing_key(self.problem) == Some(key)).then_some(Relevance::Named),
            Cause::ContainerStart => None,
            _ if self.introduces_failing_reference() || self.is_mentioned_in_log() => Some(Relevance::Named),
            Cause::StaleConfiguration => Some(Relevance::Possible),
            cause => (is_blamed || is_about_program(cause)).then_some(Relevance::Possible),
        }
    }

    fn service_relevance(&self) -> Option<Relevance> {
        let (typical, possible): (&[&str], &[&str]) = match self.problem.cause {
            Cause::WrongPort | Cause::PortClosed | Cause::HTTPError | Cause::NetworkPolicy => {
                (&["ports"], &["selector"])
            }
            Cause::NoEndpoints if self.problem.summary.contains("selector") => (&["selector"], &[]),
            Cause::NoLoadBalancer => (&["type", "loadBalancer", "ipFamil"], &[]),
            _ => (&[], &["ports", "selector", "TrafficPolicy", "publishNotReady", "type", "externalName"]),
        };
        if self.has(typical) { Some(Relevance::Typical) } else { self.has(possible).then_some(Relevance::Possible) }
    }

    fn workload_relevance(&self) -> Option<Relevance> {
        let (cause, summary) = (self.problem.cause, &self.problem.summary);
        if let Some((_, key)) = self.path.split_once("metadata.labels.") {
            let is_selected = match cause {
                Cause::NoEndpoints => mentions(summary, &format!("{key}={}", self.value.text("/before"))),
                Cause::NetworkPolicy | Cause::DNSBlocked | Cause::Webhook => self.is_in_evidence(key),
                _ => false,
            };
            return is_selected.then_some(Relevance::Named);
        }
        if let Some((_, key)) = self.path.split_once("metadata.annotations.") {
            // Other annotations, such as a checksum of the configuration, only start a rollout.
            return (key.contains("inject") && is_about_program(cause)).then_some(Relevance::Possible);
        }
        if self.path == "spec.replicas" {
            return match cause {
                Cause::Unschedulable | Cause::Quota => self.is_raised().then_some(Relevance::Possible),
                Cause::NoEndpoints => (self.value.text("/after") == "0").then_some(Relevance::Named),
                Cause::DisruptionBudget | Cause::DNSFailure => self.is_lowered().then_some(Relevance::Typical),
                _ => None,
            };
        }
        if let Some((_, resource)) = self.path.split_once(".resources.") {
            return self.resource_field_matches(resource).then_some(Relevance::Typical);
        }
        let is_named = match cause {
            Cause::ImagePull => self.path.ends_with(".image") && mentions(summary, self.value.text("/after")),
            _ if is_about_program(cause) => self.has(&PROGRAM_FIELDS) && self.is_mentioned_in_log(),
            _ => self.introduces_failing_reference(),
        };
        if is_named {
            Some(Relevance::Named)
        } else if self.is_typical_cause() {
            Some(Relevance::Typical)
        } else {
            (is_about_program(cause) && self.has(&PROGRAM_FIELDS)).then_some(Relevance::Possible)
        }
    }

    /// `resource` is like `limits.memory`.
    fn resource_field_matches(&self, resource: &str) -> bool {
        let (side, name) = resource.split_once('.').unwrap_or_default();
        let is_removed = !self.value.has("/after");
        match self.problem.cause {
            Cause::Unschedulable => self.is_raised() && self.is_in_evidence(&format!("insufficient {name}")),
            Cause::Quota => (self.is_raised() || is_removed) && self.is_in_evidence(name),
            Cause::CreateRejected | Cause::Webhook => self.is_in_evidence(name),
            Cause::Misconfigured | Cause::Condition => is_removed && mentions(&self.problem.summary, name),
            _ if side != "limits" || !self.is_lowered() => false,
            Cause::OOMKilled => name == "memory",
            Cause::CrashLoop | Cause::ContainerStart => name == "memory" && self.problem.fix.contains("memory"),
            Cause::LivenessProbe | Cause::ReadinessProbe | Cause::StartupProbe => name == "cpu",
            Cause::ResourceStarvation | Cause::PodFailed => self.problem.fix.contains(name),
            _ => false,
        }
    }

    fn is_typical_cause(&self) -> bool {
        let leaf = self.path.rsplit('.').next().unwrap_or_default();
        self.has(match self.problem.cause {
            Cause::ImagePull if self.path.ends_with(".image") => &[],
            Cause::ImagePull => &["image", "serviceAccount"],
            Cause::LivenessProbe => &["livenessProbe", "startupProbe"],
            Cause::ReadinessProbe => &["readinessProbe"],
            Cause::StartupProbe => &["startupProbe"],
            Cause::ContainerStart => &["command", "image", "securityContext", "lifecycle"],
            Cause::WrongPort | Cause::PortClosed => &["ports"],
            Cause::UnboundPVC => &["Claim"],
            Cause::PodSetup => &["volume", "runtimeClass"],
            Cause::NoScheduler | Cause::SchedulingGated => &["schedul"],
            Cause::PodSecurity => &["securityContext", "host"],
            Cause::ReadinessGate => &["readinessGates"],
            Cause::RolloutPaused => &["paused", "updateStrategy"],
            Cause::DNSFailure => &["dns", "hostAliases", "hostNetwork"],
            Cause::Forbidden => &["serviceAccount"],
            Cause::Unschedulable => {
                let is_reason = |word: &str| self.problem.evidence.iter().any(|line| line.contains(word));
                return PLACEMENT_FIELDS.iter().any(|(names, word)| self.has(names) && is_reason(word));
            }
            Cause::Webhook | Cause::CreateRejected => return self.is_in_evidence(leaf),
            Cause::Misconfigured | Cause::NeverFinishes | Cause::NeverRuns | Cause::NoEffect => {
                return mentions(&self.problem.summary, leaf) || mentions(&self.problem.fix, leaf);
            }
            _ => &[],
        })
    }
}

fn is_nested(value: &str) -> bool {
    value.starts_with(['{', '['])
}

fn missing_key(problem: &Problem) -> Option<&str> {
    problem.summary.split_once(" has no key ")?.1.split(',').next()
}
