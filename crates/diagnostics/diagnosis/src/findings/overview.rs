//! The first lines of a scan: one for each cause, worst first.

use std::cmp::Reverse;
use std::fmt;

use crate::findings::problem::{Certainty, Problem};
use crate::findings::report::{Cause, SkippedCheck};
use crate::syntax::text::{self, escape};

const SUMMARY_CHARS: usize = 80;
/// The maximum width of the OBJECT column. A longer name is not cut, and shifts only its own row.
const OBJECT_CHARS: usize = 36;

/// The sort key of a finding. Cluster-wide causes come first, and those that affect no running program last.
pub fn sort_key(problem: &Problem) -> impl Ord + use<> {
    let tier = match problem.cause {
        Cause::NodeNotReady | Cause::NodePressure | Cause::NoController | Cause::NoScheduler | Cause::Webhook => 0,
        Cause::PodNetwork | Cause::DuplicatePodIP | Cause::WrongClock => 0,
        Cause::JobFailed | Cause::ContainerFailed | Cause::PodFailed | Cause::RolloutPaused => 2,
        Cause::Finalizer | Cause::StuckTerminating | Cause::DisruptionBudget | Cause::FieldConflict => 2,
        _ => 1,
    };
    (tier, Reverse(problem.affects.len()), problem.cause != Cause::NodeNotReady)
}

fn cells(problem: &Problem) -> [String; 4] {
    let object = &problem.object;
    // A pod is listed under its workload, unless the path reaches it through another kind.
    let parent = problem.path.iter().rev().find(|step| !matches!(&*step.kind, "Pod" | "ReplicaSet"));
    let object = parent.filter(|it| matches!(&*it.api_version, "apps/v1" | "batch/v1")).unwrap_or(object);
    let tentatively = if problem.certainty == Certainty::Certain { "" } else { "Suspected " };
    let namespace = if object.namespace.is_empty() { "-" } else { &object.namespace };
    let name = format!("{}/{}", object.kind.to_lowercase(), object.name);
    [format!("{tentatively}{:?}", problem.cause), namespace.into(), name, summary(problem)].map(|cell| escape(&cell))
}

/// The SUMMARY column: the error message if there is one, because the summary may only say that something failed.
fn summary(problem: &Problem) -> String {
    let is_status = problem.summary.starts_with(&format!("{} reports ", problem.object));
    let status = problem.evidence.iter().find(|line| is_status && !line.starts_with("status.phase"));
    let status = status.and_then(|line| Some(line.split_once(": ")?.1));
    let (label, error) = match (problem.cause, problem.meta.errors.first().map(|line| error_field(line))) {
        (Cause::CrashLoop | Cause::ContainerFailed, error) => ("Exits: ", error),
        (Cause::LogErrors, error) => ("Logs: ", error),
        _ => ("", status),
    };
    let Some(error) = error else {
        let summary = problem.summary.replace(&problem.object.to_string(), &problem.object.name);
        let end = summary.char_indices().nth(SUMMARY_CHARS).map(|_| summary.floor_char_boundary(SUMMARY_CHARS - 3));
        return end.map_or_else(|| summary.clone(), |end| format!("{}...", &summary[..end]));
    };
    // A wrapped error ends with its cause.
    let start = error.ceil_char_boundary((label.len() + error.len() + 3).saturating_sub(SUMMARY_CHARS));
    match &error[start..] {
        _ if start <= 3 => format!("{label}{error}"),
        end => format!("{label}...{}", end.split_once(' ').map_or(end, |(_, words)| words)),
    }
}

/// The error of a JSON or logfmt line, or else the line.
pub fn error_field(line: &str) -> &str {
    let keys = ["\"error\":\"", "\"err\":\"", " error=\"", " err=\"", "\"msg\":\"", " msg=\""];
    let Some((_, rest)) = keys.iter().find_map(|key| line.split_once(key)) else { return line };
    rest.match_indices('"').find(|(at, _)| !rest[..*at].ends_with('\\')).map_or(rest, |(at, _)| &rest[..at])
}

pub fn write<'p>(
    f: &mut fmt::Formatter<'_>,
    problems: impl Iterator<Item = &'p Problem>,
    unchecked: &[SkippedCheck],
) -> fmt::Result {
    let heading = ["CAUSE", "NAMESPACE", "OBJECT", "SUMMARY"].map(str::to_owned);
    let rows = Vec::from_iter([heading].into_iter().chain(problems.map(cells)));
    if rows.len() == 1 {
        return Ok(());
    }
    let [first, second, third] = [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let third = third.min(OBJECT_CHARS);
    writeln!(f)?;
    for [cause, namespace, object, summary] in &rows {
        writeln!(f, "{cause:first$}  {namespace:second$}  {object:third$}  {summary}")?;
    }
    let failed = escape(&text::list(unchecked.iter().map(|it| &it.what)));
    if unchecked.is_empty() { Ok(()) } else { writeln!(f, "Could not check {failed}; the reasons are at the end.") }
}
