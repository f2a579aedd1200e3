//! Runs one task per probe of each running container, and stores the results in the pod's entry.

pub mod grpc;
pub mod http;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::recorder::Type;
use cri::v1::ExecSyncResponse;
use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasEvents};
use podsync::probe::{Kind, ProbeState, Timing, extra_probe_pauses};
use podsync::{Outcome, PodRuntime, State, pod as spec};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::clock;
use crate::entry::PodEntry;

dependencies! {
    /// Dependencies of container probes.
    pub trait ProbeDeps: HasCri + HasEvents {}
}

/// The total number of attempts for a probe that cannot be executed. Retries are immediate.
const ATTEMPTS: usize = 3;

pub(crate) struct ProbeManager {
    deps: Arc<dyn ProbeDeps>,
    entry: Arc<PodEntry>,
    running: BTreeMap<(String, Kind), AbortHandle>,
    result_changes: watch::Sender<()>,
}

impl Drop for ProbeManager {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
    }
}

fn probe_of(container: &Container, kind: Kind) -> Option<&Probe> {
    match kind {
        Kind::Startup => container.startup_probe.as_ref(),
        Kind::Readiness => container.readiness_probe.as_ref(),
        Kind::Liveness => container.liveness_probe.as_ref(),
    }
}

impl ProbeManager {
    pub fn new(deps: Arc<dyn ProbeDeps>, entry: Arc<PodEntry>) -> ProbeManager {
        ProbeManager { deps, entry, running: BTreeMap::new(), result_changes: watch::Sender::new(()) }
    }

    /// Starts and stops probe tasks to match the running containers. A terminating pod keeps only its readiness probes.
    /// A container in its postStart hook is not probed yet.
    pub fn sync(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime, starting: &BTreeSet<String>, is_pod_running: bool) {
        let ids: Vec<&String> = runtime.containers.iter().filter(|c| c.is_running()).map(|c| &c.id).collect();
        self.running.retain(|(id, kind), task| {
            let keep = ids.contains(&id) && (is_pod_running || *kind == Kind::Readiness) && !task.is_finished();
            if !keep {
                task.abort();
            }
            keep || task.is_finished() && ids.contains(&id)
        });
        self.entry.probes.lock().retain(|id, _| runtime.containers.iter().any(|c| &c.id == id) || ids.is_empty());
        for instance in runtime.containers.iter().filter(|c| !starting.contains(&c.name)) {
            let State::Running { started_at } = instance.state else { continue };
            let Some(container) = spec::container(pod, &instance.name) else { continue };
            for kind in [Kind::Startup, Kind::Readiness, Kind::Liveness] {
                if !is_pod_running && kind != Kind::Readiness {
                    continue;
                }
                let key = (instance.id.clone(), kind);
                let Some(probe) = probe_of(&container, kind).filter(|_| !self.running.contains_key(&key)) else {
                    continue;
                };
                let task = ProbeTask {
                    deps: self.deps.clone(),
                    entry: self.entry.clone(),
                    container: container.clone(),
                    probe: probe.clone(),
                    id: instance.id.clone(),
                    kind,
                    result_changes: self.result_changes.clone(),
                    first_seen: Instant::now(),
                    age_when_seen: Duration::try_from(clock::now().duration_since(started_at)).unwrap_or_default(),
                };
                self.running.insert(key, tokio::spawn(task.run()).abort_handle());
            }
        }
    }
}

struct ProbeTask {
    deps: Arc<dyn ProbeDeps>,
    entry: Arc<PodEntry>,
    container: Container,
    probe: Probe,
    id: String,
    kind: Kind,
    /// Signals that a probe of this pod has a new result.
    result_changes: watch::Sender<()>,
    first_seen: Instant,
    /// Zero if the clock has been set back to before the container's start.
    age_when_seen: Duration,
}

impl ProbeTask {
    /// How long the container has run. Later steps of the wall clock do not change it.
    fn age(&self) -> Duration {
        self.age_when_seen + self.first_seen.elapsed()
    }

    async fn run(self) {
        let timing = Timing::of(&self.probe);
        let mut state = ProbeState::new(self.kind, timing);
        // After a kubelet restart, an older container may have been Ready before.
        let is_new = !self.is_started() || self.age() <= timing.initial_delay + timing.period;
        let mut pauses = (is_new && self.kind != Kind::Liveness).then(extra_probe_pauses);
        self.initial_delay(timing).await;
        let mut changes = self.result_changes.subscribe();
        while self.kind != Kind::Startup && !self.is_started() {
            // This cannot fail, because `self` has a sender.
            changes.changed().await.unwrap_or_default();
        }
        let (mut due, mut took) = (Instant::now(), Duration::ZERO);
        while !state.is_finished(self.is_started()) {
            let pause = pauses.as_mut().and_then(Iterator::next);
            // An extra probe that takes as long as the last probe must not delay the regular one.
            let extra = pause.map(|pause| Instant::now() + pause).filter(|extra| *extra + took < due);
            tokio::time::sleep_until(extra.unwrap_or(due)).await;
            let began = Instant::now();
            let outcome = match extra {
                Some(_) => {
                    let outcome = self.extra_probe(&mut state, timing).await;
                    // Successes that count toward a threshold are a period apart.
                    if outcome == Some(Outcome::Success) && timing.success_threshold > 1 {
                        due = Instant::now() + timing.period;
                    }
                    outcome
                }
                None => {
                    let outcome = self.regular_probe(&mut state, timing).await;
                    due = Instant::now().max(due + timing.period);
                    outcome
                }
            };
            took = began.elapsed();
            pauses.take_if(|_| outcome == Some(Outcome::Success));
        }
    }

    /// Waits before the first probe. A new container waits for its initial delay. After a kubelet restart, probes are
    /// spread over their period, so that they do not all run at once.
    async fn initial_delay(&self, timing: Timing) {
        let age = self.age();
        let delay = if self.kind == Kind::Liveness { timing.first_period_after_delay() } else { timing.initial_delay };
        let pause = match delay.checked_sub(age) {
            Some(rest) => rest,
            None if age > timing.period => timing.period.mul_f64(clock::jitter()),
            None => Duration::ZERO,
        };
        tokio::time::sleep(pause).await;
    }

    fn is_started(&self) -> bool {
        self.container.startup_probe.is_none()
            || self.entry.probes.lock().get(&self.id).is_some_and(|p| p.startup == Some(Outcome::Success))
    }

    /// Only a success has any effect.
    async fn extra_probe(&self, state: &mut ProbeState, timing: Timing) -> Option<Outcome> {
        let (outcome, _) = outcome_and_event(self.kind, self.probe(timing.timeout).await);
        outcome.filter(|outcome| *outcome == Outcome::Success).inspect(|_| self.record(state, outcome))
    }

    async fn regular_probe(&self, state: &mut ProbeState, timing: Timing) -> Option<Outcome> {
        let (timeout, age) = (timing.timeout, self.age());
        let pause_edges = self.entry.pause_edges.load(Ordering::SeqCst);
        let mut report = self.probe(timeout).await;
        for _ in 1..ATTEMPTS {
            if report.is_ok() {
                break;
            }
            report = self.probe(timeout).await;
        }
        let (outcome, event) = outcome_and_event(self.kind, report);
        let was_paused = pause_edges % 2 == 1 || self.entry.pause_edges.load(Ordering::SeqCst) != pause_edges;
        if was_paused && outcome != Some(Outcome::Success) {
            return None;
        }
        // Early startup probes only let a fast container become ready sooner, so their failures do not count.
        if self.kind == Kind::Startup && outcome != Some(Outcome::Success) && age < timing.first_period_after_delay() {
            return None;
        }
        if let Some((reason, text)) = event {
            let pod = self.entry.desired().pod;
            self.deps.events().container(&pod, &self.container.name, Type::Warning, reason, &text);
        }
        self.record(state, outcome);
        outcome
    }

    fn record(&self, state: &mut ProbeState, outcome: Option<Outcome>) {
        let result =
            outcome.map_or("unknown", |outcome| if outcome == Outcome::Success { "successful" } else { "failed" });
        let labels = (self.container.name.clone(), self.kind.name(), result);
        *self.entry.probe_counts.lock().entry(labels).or_default() += 1;
        if let Some(result_change) = outcome.and_then(|outcome| state.record(outcome)) {
            self.entry.probes.lock().entry(self.id.clone()).or_default().set(self.kind, result_change);
            self.result_changes.send_replace(());
            // A failure may mean that the container has exited.
            if result_change == Outcome::Success { self.entry.notify_update() } else { self.entry.wake() }
        }
    }

    async fn probe(&self, timeout: Duration) -> Result<ProbeResult, String> {
        if let Some(exec) = &self.probe.exec {
            // Only variables with literal values in the pod's spec are expanded.
            let variables = || self.container.env.iter().flatten();
            let value = |name: &str| Some(variables().rfind(|var| var.name == name)?.value.clone().unwrap_or_default());
            let command = podsync::expand::expand_all(&exec.command, value)?;
            let answer = Box::pin(self.deps.cri().exec_sync(&self.id, command.clone(), timeout)).await;
            return exec_result(answer, &command, timeout);
        }
        let ip = self.entry.view().status.as_ref().and_then(|status| status.pod_ip.clone()).unwrap_or_default();
        if let Some(action) = &self.probe.http_get {
            let target = http::Target::of(&self.container, action, &ip)?;
            let options = http::RequestOptions { action, user_agent: &http::probe_user_agent(), timeout };
            return Ok(http_result(Box::pin(http::get(&target, &options)).await));
        }
        let failed = |result: Result<(), String>| result.map_or_else(ProbeResult::Failure, |()| ProbeResult::Success);
        if let Some(tcp) = &self.probe.tcp_socket {
            let host = tcp.host.clone().filter(|h| !h.is_empty()).unwrap_or(ip);
            let port = http::port(&self.container, &tcp.port)?;
            return Ok(failed(http::connect(&host, port, timeout).await.map(drop)));
        }
        let grpc = self.probe.grpc.as_ref().ok_or("missing probe handler")?;
        let service = grpc.service.as_deref().unwrap_or_default();
        Ok(failed(Box::pin(grpc::check(&ip, grpc.port, service, timeout)).await))
    }
}

/// The result of an executed probe. A probe that could not be executed is an `Err`, and says nothing about the
/// container.
#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    Success,
    /// A success that the user probably did not intend, which is reported as an event.
    Warning(String),
    Failure(String),
}

/// Returns the outcome that counts toward the thresholds, and the event to record. A probe that could not be executed
/// has no outcome, so that a runtime outage kills no container.
fn outcome_and_event(
    kind: Kind,
    report: Result<ProbeResult, String>,
) -> (Option<Outcome>, Option<(&'static str, String)>) {
    let kind = kind.name();
    match report {
        Ok(ProbeResult::Success) => (Some(Outcome::Success), None),
        Ok(ProbeResult::Warning(text)) => {
            (Some(Outcome::Success), Some(("ProbeWarning", format!("{kind} probe warning: {text}"))))
        }
        Ok(ProbeResult::Failure(text)) => {
            (Some(Outcome::Failure), Some(("Unhealthy", format!("{kind} probe failed: {text}"))))
        }
        Err(error) => {
            let text = format!("{kind} probe errored and resulted in unknown state: {error}");
            (None, Some(("Unhealthy", text)))
        }
    }
}

fn exec_result(
    answer: cri::Result<ExecSyncResponse>,
    command: &[String],
    timeout: Duration,
) -> Result<ProbeResult, String> {
    match answer {
        Ok(result) if result.exit_code == 0 => Ok(ProbeResult::Success),
        Ok(result) => {
            let output = Vec::from_iter(result.stdout.into_iter().chain(result.stderr).take(http::MAX_BODY));
            Ok(ProbeResult::Failure(String::from_utf8_lossy(&output).into_owned()))
        }
        Err(error) if error.is_timeout() => {
            let (command, timeout) = (command.join(" "), podsync::duration::go(timeout));
            Ok(ProbeResult::Failure(format!("command timed out: {command:?} timed out after {timeout}")))
        }
        Err(error) => Err(error.to_string()),
    }
}

fn http_result(answer: Result<http::ProbeResponse, String>) -> ProbeResult {
    match answer {
        Ok(http::ProbeResponse { status: 200..300, .. }) => ProbeResult::Success,
        Ok(http::ProbeResponse { status: 300..400, body }) => {
            ProbeResult::Warning(format!("Probe terminated redirects, Response body: {body}"))
        }
        Ok(http::ProbeResponse { status, .. }) => {
            ProbeResult::Failure(format!("HTTP probe failed with statuscode: {status}"))
        }
        Err(error) => ProbeResult::Failure(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outcome and a summary of the event.
    fn told(report: Result<ProbeResult, String>) -> (Option<Outcome>, String) {
        let (outcome, event) = outcome_and_event(Kind::Liveness, report);
        (outcome, event.map(|(reason, text)| format!("{reason}: {text}")).unwrap_or_default())
    }

    #[test]
    fn commands() {
        let exit =
            |exit_code: i32| Ok(ExecSyncResponse { exit_code, stdout: b"out ".to_vec(), stderr: b"err".to_vec() });
        let error = |code| Err(cri::rpc_error("exec_sync", tonic::Status::new(code, "no such thing")));
        let check = |answer: cri::Result<ExecSyncResponse>, outcome: Option<Outcome>, event: &str| {
            let command = ["sleep".to_owned(), "9".to_owned()];
            assert_eq!(told(exec_result(answer, &command, Duration::from_secs(1))), (outcome, event.to_owned()));
        };
        check(exit(0), Some(Outcome::Success), "");
        check(exit(1), Some(Outcome::Failure), "Unhealthy: Liveness probe failed: out err");
        let timeout = "Unhealthy: Liveness probe failed: command timed out: \"sleep 9\" timed out after 1s";
        check(error(tonic::Code::DeadlineExceeded), Some(Outcome::Failure), timeout);
        let unknown = "Unhealthy: Liveness probe errored and resulted in unknown state: \
            rpc error: code = Unavailable desc = no such thing";
        check(error(tonic::Code::Unavailable), None, unknown);
    }

    #[test]
    fn answers() {
        let check = |answer: Result<u16, &str>, outcome: Outcome, event: &str| {
            let answer =
                answer.map(|status| http::ProbeResponse { status, body: "text".into() }).map_err(ToOwned::to_owned);
            assert_eq!(told(Ok(http_result(answer))), (Some(outcome), event.to_owned()));
        };
        check(Ok(200), Outcome::Success, "");
        let away = "ProbeWarning: Liveness probe warning: Probe terminated redirects, Response body: text";
        check(Ok(302), Outcome::Success, away);
        let failed = "Unhealthy: Liveness probe failed: HTTP probe failed with statuscode: 404";
        check(Ok(404), Outcome::Failure, failed);
        check(Err("refused"), Outcome::Failure, "Unhealthy: Liveness probe failed: refused");
    }
}
