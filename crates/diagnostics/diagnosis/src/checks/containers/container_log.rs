//! Reads a container's log as evidence.

use jiff::Timestamp;
use serde_json::Value;

use crate::checks::network::port;
use crate::cluster::log::{self, Failure, Message, Severity};
use crate::cluster::object::{Object as _, statuses};
use crate::evidence::investigation::Investigation;
use crate::evidence::references;
use crate::findings::problem::{Certainty, Problem};
use crate::findings::report::Cause;
use crate::syntax::text::{kubectl, shell_word};

const TAIL_LINES: usize = 10;
const MAX_MESSAGES: usize = 3;
const RECENT_SECONDS: i64 = 600;

fn logs_command(pod: &Value, container: &str, previous: bool) -> String {
    let flag = if previous { " --previous" } else { "" };
    format!("{} -c {}{flag}", kubectl("logs", pod.name(), pod.namespace()), shell_word(container))
}

/// Keeps the most relevant messages and masks Secret values in them. This must precede any check that
/// quotes a part of them.
fn truncate_and_mask(cx: &mut Investigation<'_>, pod: &Value, messages: &mut Vec<Message>) {
    messages.truncate(MAX_MESSAGES);
    references::mask(cx, pod, messages.iter_mut().map(|message| &mut message.text).collect());
}

/// Replaces the messages with a notice if the log may show old Secret values, which cannot be masked. Returns whether
/// it did.
fn withhold_if_unmaskable(
    cx: &mut Investigation<'_>,
    pod: &Value,
    container: &str,
    previous: bool,
    messages: &mut Vec<Message>,
) -> bool {
    let status = statuses(pod).find(|status| status["name"] == container);
    let is_unsafe = references::may_hold_old_secret(cx, pod, status.and_then(|it| references::started(it, previous)));
    if is_unsafe {
        messages.truncate(1);
        messages.iter_mut().for_each(|message| references::WITHHELD_NOTICE.clone_into(&mut message.text));
    }
    is_unsafe
}

fn add_as_evidence(problem: &mut Problem, messages: Vec<Message>) {
    for Message { text, count, .. } in messages {
        problem.fact(if count > 1 { format!("Logged {count} times: {text}") } else { format!("Logged: {text}") });
        problem.meta.errors.push(text);
    }
}

/// Adds the log's errors, its last lines and the `kubectl logs` command to the last finding.
pub fn attach_log_evidence(cx: &mut Investigation<'_>, pod: &Value, container: &str, previous: bool) {
    let text = cx.source.logs(pod.namespace(), pod.name(), container, previous);
    let text = cx.or_unchecked(&format!("the log of container {container} in pod {}", pod.name()), text);
    let mut messages = log::ranked_error_messages(text.as_deref().unwrap_or_default());
    truncate_and_mask(cx, pod, &mut messages);
    let text =
        text.filter(|text| text.is_empty() || !withhold_if_unmaskable(cx, pod, container, previous, &mut messages));
    let Some(problem) = cx.findings.last_mut() else { return };
    problem.facts(text.as_ref().filter(|text| text.is_empty()).map(|_| "The log is empty".to_owned()));
    add_as_evidence(problem.next(logs_command(pod, container, previous)), messages);
    problem.logs =
        text.unwrap_or_default().lines().rev().take(TAIL_LINES).map(|line| log::split(line).1.to_owned()).collect();
    problem.logs.reverse();
}

/// What shows, besides the log, that a program works despite its errors.
#[derive(Clone, Copy, PartialEq)]
enum HealthEvidence {
    Finished,
    Probed,
    /// One of its ports answers.
    Serving,
    Unconfirmed,
}

fn certainty_of(message: &Message, state: HealthEvidence, now: Timestamp) -> Option<Certainty> {
    use Failure::{Certificate, Forbidden, Login, NoFile, Setting};
    let is_last = message.lines_after == 0;
    let may_be_from_client = matches!(message.failure, Some(Login | Certificate | NoFile | Forbidden));
    Some(match (message.severity, state) {
        (Severity::Warning, _) if !message.is_ongoing(now) => return None,
        (Severity::Warning, HealthEvidence::Finished | HealthEvidence::Probed) => Certainty::Advice,
        (Severity::Warning, _) => {
            let is_minor = matches!(message.failure, None | Some(NoFile | Forbidden | Setting));
            let is_working = message.is_interleaved && (may_be_from_client || state == HealthEvidence::Serving);
            if is_minor || is_working { Certainty::Advice } else { Certainty::Latent }
        }
        _ if message.is_ongoing(now) && state != HealthEvidence::Finished => Certainty::Symptom,
        (Severity::Fatal, HealthEvidence::Unconfirmed) if is_last => Certainty::Symptom,
        (Severity::Fatal, HealthEvidence::Serving) if is_last && !may_be_from_client => Certainty::Latent,
        (Severity::Error, HealthEvidence::Unconfirmed) if is_last && message.may_block_program() => Certainty::Latent,
        _ if is_last || message.age(now) < RECENT_SECONDS => Certainty::Advice,
        _ => return None,
    })
}

/// Reports the errors of a container that looks healthy. Returns the suspicion's index if they are current.
pub fn check(cx: &mut Investigation<'_>, pod: &Value, spec: &Value) -> Option<usize> {
    let (name, now) = (spec.text("/name"), cx.now);
    let text =
        cx.or_not_examined("the logs of running containers", cx.source.logs(pod.namespace(), pod.name(), name, false))?;
    let mut messages = log::ranked_error_messages(&text);
    let mut state = if pod.is_finished() {
        HealthEvidence::Finished
    } else if spec.has("/readinessProbe") {
        HealthEvidence::Probed
    } else {
        HealthEvidence::Unconfirmed
    };
    if messages.iter().any(|it| certainty_of(it, state, now) > certainty_of(it, HealthEvidence::Serving, now))
        && port::is_serving(cx, pod, spec)
    {
        state = HealthEvidence::Serving;
    }
    let certainty_of = |message: &Message| certainty_of(message, state, now);
    let certainty =
        messages.iter().filter_map(certainty_of).max().filter(|it| *it > Certainty::Advice || !cx.is_scan())?;
    messages.retain(|message| certainty_of(message) >= Some(certainty.min(Certainty::Latent)));
    truncate_and_mask(cx, pod, &mut messages);
    let summary = match certainty {
        _ if messages.iter().all(|it| it.severity == Severity::Warning) => {
            format!("Container {name} keeps logging warnings")
        }
        Certainty::Advice => format!("Container {name} logged errors, and may have recovered"),
        _ if messages.iter().any(|it| it.is_ongoing(now)) => {
            format!("Container {name} is running, but keeps logging errors")
        }
        _ => format!("Container {name} is running, but its log ends with an error"),
    };
    withhold_if_unmaskable(cx, pod, name, false, &mut messages);
    add_as_evidence(cx.suspect(certainty, Cause::LogErrors, &summary).next(logs_command(pod, name, false)), messages);
    (certainty > Certainty::Advice).then(|| cx.findings.len() - 1)
}
