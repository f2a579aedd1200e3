//! Reads a container's log as evidence.

use serde_json::Value;

use crate::investigation::Investigation;
use crate::log::{self, Failure, Message, Severity};
use crate::object::Object as _;
use crate::problem::{Certainty, Problem};
use crate::references;
use crate::report::Cause;
use crate::text::{kubectl, shell_word};

const TAIL_LINES: usize = 10;
const MAX_MESSAGES: usize = 3;
const RECENT_SECONDS: i64 = 600;

fn command(pod: &Value, container: &str, previous: bool) -> String {
    let flag = if previous { " --previous" } else { "" };
    format!("{} -c {}{flag}", kubectl("logs", pod.name(), pod.namespace()), shell_word(container))
}

/// Keeps the best messages. They are masked before any check copies a part of them.
fn select(cx: &mut Investigation<'_>, pod: &Value, messages: &mut Vec<Message>) {
    messages.truncate(MAX_MESSAGES);
    references::mask(cx, pod, messages.iter_mut().map(|message| &mut message.text).collect());
}

fn quote(problem: &mut Problem, messages: Vec<Message>) {
    for Message { text, count, .. } in messages {
        problem.fact(if count > 1 { format!("Logged {count} times: {text}") } else { format!("Logged: {text}") });
        problem.trace.errors.push(text);
    }
}

/// Adds the decisive lines, the last lines, and the command that shows all of them, to the latest finding.
pub fn attach(cx: &mut Investigation<'_>, pod: &Value, container: &str, previous: bool) {
    let text = cx.source.logs(pod.namespace(), pod.name(), container, previous);
    let text = cx.checked(&format!("the log of container {container} in pod {}", pod.name()), text);
    let mut messages = log::messages(text.as_deref().unwrap_or_default());
    select(cx, pod, &mut messages);
    let Some(problem) = cx.findings.last_mut() else { return };
    problem.facts(text.as_ref().filter(|text| text.is_empty()).map(|_| "The log is empty".to_owned()));
    quote(problem.next(command(pod, container, previous)), messages);
    problem.logs =
        text.unwrap_or_default().lines().rev().take(TAIL_LINES).map(|line| log::split(line).1.to_owned()).collect();
    problem.logs.reverse();
}

/// Reports the errors of a container that looks healthy. Returns the suspicion's index if they are current.
pub fn check(cx: &mut Investigation<'_>, pod: &Value, spec: &Value) -> Option<usize> {
    let (name, now) = (spec.text("/name"), cx.now);
    let text =
        cx.available("the logs of running containers", cx.source.logs(pod.namespace(), pod.name(), name, false))?;
    // Without a readiness probe, nothing shows that the program survived its last error.
    let is_unconfirmed = !spec.has("/readinessProbe") && !pod.is_finished();
    let weigh = |message: &Message| match message.severity {
        Severity::Warning => {
            let is_minor =
                matches!(message.failure, None | Some(Failure::NoFile | Failure::Forbidden | Failure::Setting));
            message.is_ongoing(now).then_some(if is_unconfirmed && !is_minor {
                Certainty::Latent
            } else {
                Certainty::Advice
            })
        }
        _ if message.is_ongoing(now) && !pod.is_finished() => Some(Certainty::Symptom),
        _ if message.lines_after == 0 && is_unconfirmed => Some(Certainty::Latent),
        _ => (message.age(now) < RECENT_SECONDS || message.lines_after == 0).then_some(Certainty::Advice),
    };
    let mut messages = log::messages(&text);
    let certainty = messages.iter().filter_map(weigh).max().filter(|it| *it > Certainty::Advice || !cx.is_scan())?;
    messages.retain(|message| weigh(message) >= Some(certainty.min(Certainty::Latent)));
    select(cx, pod, &mut messages);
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
    quote(cx.suspect(certainty, Cause::LogErrors, &summary).next(command(pod, name, false)), messages);
    (certainty > Certainty::Advice).then(|| cx.findings.len() - 1)
}
