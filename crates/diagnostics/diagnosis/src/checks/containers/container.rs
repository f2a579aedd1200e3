//! Image pulls, crashes, OOM kills and probes of one container.

use serde_json::Value;

use crate::checks::containers::container_log;
use crate::cluster::health::{STATUS_DELAY_SECONDS, is_unstable};
use crate::cluster::object::{Object as _, containers};
use crate::cluster::source::SECRET;
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::missing;
use crate::findings::problem::{Certainty, Problem};
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

pub const CONFIG_ERROR: &str = "CreateContainerConfigError";
/// The advice when nothing more is known.
pub const EXIT_FIX: &str = "Fix the error that makes the program exit.";
/// An init container or startup probe that takes longer is reported.
const SLOW_START_SECONDS: i64 = 30;

/// The container runtime needs about this much memory to start a container.
pub const MIN_MEMORY_BYTES: f64 = 6e6;

/// Fragments of lowercase pull errors, their meaning and the fix. The first match applies.
const PULL_ERRORS: [(&[&str], &str, &str); 7] = [
    (
        &["errimageneverpull"],
        "it is not on the node, and imagePullPolicy is Never",
        "Load the image or change the policy.",
    ),
    (&["invalidimagename"], "the name is invalid", "Correct the image name."),
    (
        &["toomanyrequests", "too many requests"],
        "the registry is rate limiting",
        "Add imagePullSecrets or use a mirror.",
    ),
    (
        &["unauthorized", "403 forbidden", "access denied", "authorization failed", "no basic auth"],
        "the registry denied access",
        "Check the repository name and the pod's imagePullSecrets.",
    ),
    (&["x509:", "tls:", "http response to https"], "TLS to the registry failed", "Configure the registry on the node."),
    (
        &["dial tcp", "no such host", "i/o timeout"],
        "the registry is unreachable",
        "Check the registry's address, and the node's DNS and proxy settings.",
    ),
    (
        &["not found", "manifest unknown"],
        "the registry does not have it",
        "Correct the name or tag, or push the image.",
    ),
];

/// Fragments of lowercase probe failures, and the fix.
const PROBE_ERRORS: [(&[&str], &str); 6] = [
    (&["statuscode: 404"], "Correct the probe's path, which the program does not serve."),
    (&["statuscode: 401", "statuscode: 403"], "Probe a path that needs no credentials."),
    (&["refused"], "Check the probe's port. A slow start needs a longer startupProbe or initialDelaySeconds."),
    (&["timeout", "timed out", "deadline"], "Raise timeoutSeconds, or find out why the program is slow to answer."),
    (&["response to https", "tls"], "Correct the probe's scheme."),
    (&["executable file not found"], "Probe with a command that the image has."),
];

pub fn note_restarts(cx: &mut Investigation<'_>, status: &Value) {
    let last = status.at("/lastState/terminated");
    if last.has("/finishedAt") {
        let (name, ago) = (status.text("/name"), text::duration(cx.age(last, "/finishedAt")));
        cx.note(&format!("is ready. Container {name} last restarted {ago} ago ({})", last.text("/reason")));
    }
}

pub fn check(cx: &mut Investigation<'_>, pod: &Value, status: &Value, events: &Events) {
    let container = Container::new(pod, status, events);
    let (current, last) = (status.at("/state/terminated"), status.at("/lastState/terminated"));
    let keeps_failing = status.int("/restartCount") > 1 || last["reason"] == "OOMKilled";
    match status.text("/state/waiting/reason") {
        "ErrImagePull"
        | "ImagePullBackOff"
        | "ErrImageNeverPull"
        | "InvalidImageName"
        | "ImageInspectError"
        | "RegistryUnavailable"
        | "SignatureValidationFailed" => container.report_pull(cx),
        reason if reason.ends_with("Error") => container.report_start(cx, status.at("/state/waiting")),
        _ if container.waits_for_pod_restart() => {}
        "CrashLoopBackOff" => container.report_exit(cx, last),
        _ if !current.is_null() && container.is_failure(current) => container.report_exit(cx, current),
        _ if keeps_failing && is_unstable(pod, status, cx.now) => container.report_exit(cx, last),
        _ if status.has("/state/running") && !status.flag("/ready") => container.check_running(cx),
        _ if is_unstable(pod, status, cx.now) => suspect_restart(cx, pod, status, events, Certainty::Symptom),
        _ => {}
    }
}

/// Whether the node has yet to mount the pod's volumes and create its sandbox, for the first time or again.
pub fn lacks_sandbox(pod: &Value) -> bool {
    !pod.is_finished() && pod.condition("PodReadyToStartContainers", "False").is_some()
}

/// Reports the last exit of a container that is running again.
pub fn suspect_restart(cx: &mut Investigation<'_>, pod: &Value, status: &Value, events: &Events, certainty: Certainty) {
    let container = Container::new(pod, status, events);
    cx.cap_certainty(certainty, |cx| container.report_exit(cx, status.at("/lastState/terminated")));
    if let Some(problem) = cx.findings.last_mut().filter(|problem| problem.cause == Cause::CrashLoop) {
        problem.cause = Cause::Restarting;
        problem.summary = format!("{} is running again after an exit", container.display_name());
    }
}

struct Container<'a> {
    pod: &'a Value,
    name: &'a str,
    spec: &'a Value,
    status: &'a Value,
    events: &'a Events,
}

impl<'a> Container<'a> {
    fn new(pod: &'a Value, status: &'a Value, events: &'a Events) -> Self {
        let name = status.text("/name");
        let spec = containers(pod).find(|spec| spec["name"] == name).unwrap_or(&Value::Null);
        Self { pod, name, spec, status, events }
    }

    fn is_init(&self) -> bool {
        self.pod.items("/spec/initContainers").any(|spec| spec["name"] == self.name)
    }

    fn display_name(&self) -> String {
        format!("{} {}", if self.is_init() { "Init container" } else { "Container" }, self.name)
    }

    fn restart_policy(&self) -> &str {
        match (self.spec["restartPolicy"].as_str(), self.pod.text("/spec/restartPolicy")) {
            (Some(own), _) => own,
            (None, "Always") if self.is_init() => "OnFailure",
            (None, policy) => policy,
        }
    }

    /// Sidecars are killed when their pod finishes, so their exit codes mean nothing then.
    fn is_failure(&self, exit: &Value) -> bool {
        if self.restart_policy() == "Always" { !self.pod.is_finished() } else { exit.int("/exitCode") != 0 }
    }

    /// Whether the container waits for its pod to restart, as after a reboot. Its last exit is then not the cause.
    fn waits_for_pod_restart(&self) -> bool {
        let runs_once = |status: &&Value| {
            self.pod.items("/spec/initContainers").any(|it| it["name"] == status["name"] && !it.has("/restartPolicy"))
        };
        let mut earlier = self.pod.items("/status/initContainerStatuses").take_while(|it| it["name"] != self.name);
        let is_initializing = earlier.any(|it| runs_once(&it) && it.at("/state/terminated/exitCode") != 0);
        let was_lost = matches!(self.status.text("/state/terminated/reason"), "Unknown" | "ContainerStatusUnknown");
        let is_due = !self.pod.is_finished() && !self.status.has("/state/running");
        is_due && (lacks_sandbox(self.pod) || is_initializing || was_lost)
    }

    fn event_containing(&self, fragment: &str) -> Option<&Event> {
        self.events.latest(|event| event.container == self.name && event.message.contains(fragment))
    }

    fn report_pull(&self, cx: &mut Investigation<'_>) {
        let image = self.spec.text("/image");
        let event = self.event_containing(&format!("Failed to pull image {image:?}"));
        let error = event.map_or_else(|| text::reason(self.status.at("/state/waiting")), Event::describe);
        let lowercase = error.replace(&format!("{image:?}"), "").to_lowercase();
        let known = PULL_ERRORS.iter().find(|(fragments, ..)| fragments.iter().any(|part| lowercase.contains(part)));
        let (mut evidence, mut secrets, namespace) = (vec![error], Vec::new(), self.pod.namespace());
        for secret in self.pod.items("/spec/imagePullSecrets").filter_map(|secret| secret["name"].as_str()) {
            secrets.push(Reference::named(SECRET, namespace, secret));
            match cx.get(SECRET, namespace, secret) {
                Lookup::Missing => {
                    evidence.push(format!("Image pull Secret {secret} does not exist"));
                    evidence.extend(missing::hint(cx, SECRET, namespace, secret));
                }
                Lookup::Found(found) if !found.text("/type").starts_with("kubernetes.io/docker") => {
                    evidence.push(format!(
                        "Image pull Secret {secret} is ignored: its type is not kubernetes.io/dockerconfigjson"
                    ));
                }
                _ => {}
            }
        }
        let meaning = known.map(|(_, meaning, _)| format!(": {meaning}")).unwrap_or_default();
        cx.report(Cause::ImagePull, &format!("{} cannot pull image {image}{meaning}", self.display_name()))
            .group_by(&format!("{namespace} {image}"))
            .blame(secrets)
            .facts(evidence)
            .fix(known.map_or("Check the image name and the node's access to the registry.", |(.., fix)| fix));
    }

    fn report_start(&self, cx: &mut Investigation<'_>, state: &Value) {
        let hook = self.events.latest(|event| event.container == self.name && event.reason == "FailedPostStartHook");
        let limits = self.spec.at("/resources/limits");
        let is_starved = limits.quantity("/memory").is_some_and(|bytes| bytes < MIN_MEMORY_BYTES);
        cx.report(Cause::ContainerStart, &format!("{} cannot start", self.display_name()))
            .fact(text::reason(state))
            .facts(hook.map(Event::describe))
            .facts(
                is_starved
                    .then(|| format!("Its memory limit of {} is too low to start a container", limits.text("/memory"))),
            )
            .fix("Correct the command, mount or setting that the error names.");
    }

    fn report_exit(&self, cx: &mut Investigation<'_>, exit: &Value) {
        if matches!(exit.text("/reason"), "StartError" | "ContainerCannotRun") {
            return self.report_start(cx, exit);
        }
        let (code, restarts) = (exit.int("/exitCode"), self.status.int("/restartCount"));
        let ago = text::duration(cx.age(exit, "/finishedAt"));
        let in_memory =
            self.pod.items("/spec/volumes").filter(|it| it.text("/emptyDir/medium") == "Memory" && code == 137);
        let in_memory =
            in_memory.map(|it| format!("Files in emptyDir {} (medium: Memory) count as memory", it.text("/name")));
        let defaults =
            self.pod.at("/metadata/annotations/kubernetes.io~1limit-ranger").as_str().filter(|_| code == 137);
        self.classify_exit(cx, exit)
            .facts(in_memory)
            .facts(defaults.map(|text| format!("Defaults of a LimitRange: {text}")))
            .fact(format!("Exited {ago} ago with code {code} ({}); restart count {restarts}", text::reason(exit)));
        container_log::attach_log_evidence(cx, self.pod, self.name, !self.status.has("/state/terminated"));
    }

    fn classify_exit<'c>(&self, cx: &'c mut Investigation<'_>, exit: &Value) -> &'c mut Problem {
        let (title, code) = (self.display_name(), exit.int("/exitCode"));
        if exit["reason"] == "OOMKilled" {
            let limits = [self.spec, &self.pod["spec"]].map(|of| of.at("/resources/limits/memory").as_str());
            return match limits.into_iter().flatten().next() {
                Some(limit) => cx
                    .report(Cause::OOMKilled, &format!("{title} ran out of memory; its limit is {limit}"))
                    .fix("Raise resources.limits.memory, or reduce the program's memory use."),
                None => cx
                    .report(Cause::OOMKilled, &format!("{title} has no memory limit, and its node ran out of memory"))
                    .fix("Set resources.requests.memory to what the program needs."),
            };
        }
        // Events are rate limited, so an older probe event also counts if the exit code suggests a kill.
        let started = cx.age(exit, "/startedAt");
        let looks_killed = matches!(code, 0 | 137 | 143);
        let explains = |event: &Event| event.age <= started || looks_killed;
        for (probe, cause) in [("Liveness", Cause::LivenessProbe), ("Startup", Cause::StartupProbe)] {
            let kind = probe.to_lowercase();
            if self.event_containing(&format!("failed {kind} probe")).is_some_and(explains) {
                return cx
                    .report(cause, &format!("{title} is killed because its {kind} probe fails"))
                    .fact(describe_probe(&self.spec[format!("{kind}Probe")]))
                    .facts(self.event_containing(&format!("{probe} probe ")).map(Event::describe))
                    .fix(probe_fix(self.event_containing(&format!("{probe} probe "))));
            }
        }
        let finding = if self.pod.is_finished() || self.restart_policy() == "Never" {
            cx.report(Cause::ContainerFailed, &format!("{title} failed with exit code {code}"))
        } else {
            cx.report(Cause::CrashLoop, &format!("{title} keeps exiting with code {code}"))
        };
        let hook = self.events.latest(|event| event.container == self.name && event.reason == "FailedPostStartHook");
        if looks_killed && self.spec.has("/livenessProbe") {
            finding.fact("No recent event says so, but a failing liveness probe can also cause this exit".to_owned());
            finding.fact(describe_probe(&self.spec["livenessProbe"]));
        }
        finding.facts(hook.map(Event::describe)).fix(match code {
            _ if hook.is_some_and(explains) => "Fix the postStart hook. The container is killed when it fails.",
            0 => "Keep the program in the foreground, or run it as a Job.",
            126 | 127 => "Check that the command exists in the image and is executable.",
            137 => "Code 137 is SIGKILL. Check the memory limit, because runtimes do not report every OOM kill.",
            _ => EXIT_FIX,
        })
    }

    /// Checks a container that runs but is not ready.
    fn check_running(&self, cx: &mut Investigation<'_>) {
        let (title, uptime) = (self.display_name(), cx.age(self.status, "/state/running/startedAt"));
        let failure = |probe| self.event_containing(probe).filter(|event| event.is_warning && event.age <= uptime);
        let finding = if self.is_init() && self.restart_policy() != "Always" {
            if uptime < SLOW_START_SECONDS {
                return;
            }
            cx.report(Cause::InitContainer, &format!("{title} has not finished, so the pod cannot start"))
                .fix("Find out from its log what it is waiting for, unless it is expected to take this long.")
        } else if self.status["started"] == false && self.spec.has("/startupProbe") {
            let probe = &self.spec["startupProbe"];
            if uptime < probe.int("/initialDelaySeconds") + SLOW_START_SECONDS {
                return;
            }
            cx.report(Cause::StartupProbe, &format!("{title} is running, but has not passed its startup probe"))
                .fact(describe_probe(probe))
                .facts(failure("Startup probe ").map(Event::describe))
                .fix("Correct the probe, or wait if the program is only slow. It is killed at the failureThreshold.")
        } else {
            let (probe, event) = (&self.spec["readinessProbe"], failure("Readiness probe "));
            let attempts = probe.int("/failureThreshold").max(probe.int("/successThreshold"));
            let allowed = probe.int("/initialDelaySeconds") + attempts * probe.int("/periodSeconds");
            if probe.is_null() || (event.is_none() && uptime <= allowed + STATUS_DELAY_SECONDS) {
                return;
            }
            cx.report(Cause::ReadinessProbe, &format!("{title} is running, but its readiness probe fails"))
                .fact(describe_probe(probe))
                .facts(event.map(Event::describe))
                .fix(probe_fix(event))
        };
        finding.fact(format!("The container started {} ago", text::duration(uptime)));
        container_log::attach_log_evidence(cx, self.pod, self.name, false);
    }
}

fn probe_fix(failure: Option<&Event>) -> &'static str {
    let message = failure.map(|event| event.message.to_lowercase()).unwrap_or_default();
    let known = PROBE_ERRORS.iter().find(|(fragments, _)| fragments.iter().any(|part| message.contains(part)));
    known.map_or("Correct the probe, or find out why the program does not pass it.", |(_, fix)| fix)
}

pub fn describe_probe(probe: &Value) -> String {
    let action = if probe.has("/httpGet") {
        let scheme = if probe.text("/httpGet/scheme") == "HTTPS" { " with scheme HTTPS" } else { "" };
        format!("GET {} on port {}{scheme}", probe.text("/httpGet/path"), probe.scalar("/httpGet/port"))
    } else if probe.has("/tcpSocket") {
        format!("TCP port {}", probe.scalar("/tcpSocket/port"))
    } else if probe.has("/grpc") {
        format!("gRPC port {}", probe.scalar("/grpc/port"))
    } else {
        format!("exec {}", probe.at("/exec/command"))
    };
    let [period, timeout, failures, delay] =
        ["/periodSeconds", "/timeoutSeconds", "/failureThreshold", "/initialDelaySeconds"].map(|at| probe.int(at));
    format!(
        "Probe: {action} every {period}s, timeout {timeout}s, failureThreshold {failures}, initialDelaySeconds {delay}"
    )
}
