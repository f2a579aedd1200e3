//! Turns what was found into a verdict.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::findings::problem::{Certainty, Problem};
use crate::findings::report::{Cause, Reference, SkippedCheck, Verdict};
use crate::findings::{command_flags, overview, risk};
use crate::syntax::address::mentions;
use crate::syntax::text::{self, escape};

const MAX_AFFECTED: usize = 100;
/// Shorter errors, such as "EOF", can be equal by coincidence.
const MIN_ERROR_BYTES: usize = 20;

/// The result of `coxswain why`. `Display` renders it for a terminal, with control characters escaped.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Diagnosis {
    /// `None` for a scan.
    pub object: Option<Reference>,
    pub verdict: Verdict,
    /// The verdict as a sentence.
    pub summary: String,
    /// Causes, and then their effects.
    pub findings: Vec<Problem>,
    /// Possible causes, most likely first. They never make the verdict `Problem`.
    pub suspicions: Vec<Problem>,
    pub notes: Vec<String>,
    /// Failed reads that prevent the verdict `Healthy`.
    pub unchecked: Vec<SkippedCheck>,
    /// Optional evidence that was not available, with the reason.
    pub not_examined: Vec<String>,
    /// Findings and suspicions that an annotation silences. They do not affect the verdict.
    pub silenced: Vec<Problem>,
    /// Whether `Display` prints `silenced`, and not only their number.
    #[serde(skip)]
    pub shows_silenced: bool,
    #[serde(skip)]
    pub(crate) is_scan: bool,
}

/// Everything that an investigation records besides problems.
#[derive(Default)]
pub(crate) struct Remarks {
    pub notes: Vec<String>,
    pub unchecked: Vec<SkippedCheck>,
    pub not_examined: Vec<SkippedCheck>,
    pub has_unexplained: bool,
}

impl Diagnosis {
    pub(crate) fn new(object: Option<Reference>, subject: &str, problems: Vec<Problem>, remarks: Remarks) -> Self {
        let (silenced, problems): (Vec<_>, Vec<_>) = problems.into_iter().partition(|it| it.meta.is_silenced);
        let (mut findings, mut suspicions): (Vec<_>, Vec<_>) =
            merge(problems).into_iter().partition(|problem| problem.certainty == Certainty::Certain);
        suspicions.retain(|suspicion| !repeats_finding(suspicion, &findings));
        // If only effects remain, because their cause is silenced or only suspected, report them as causes.
        if findings.iter().all(|it| it.meta.is_effect) {
            findings.iter_mut().for_each(|it| it.meta.is_effect = false);
        }
        for effect in findings.iter_mut().filter(|it| it.meta.is_effect && !it.meta.errors.is_empty()) {
            // The advice for a failing container was chosen before its cause was known.
            effect.fix.insert_str(0, "Fix the cause above first. If this remains: ");
        }
        let effects = findings.iter().filter(|it| it.meta.is_effect).count();
        let (doubtful, about) = if object.is_some() { (Certainty::Latent, "with") } else { (Certainty::Symptom, "in") };
        let (problems, suspected) =
            (text::count(findings.len() - effects, "problem"), text::count(suspicions.len(), "suspicion"));
        let no_cause = if object.is_some() { "cause for" } else { "problem in" };
        let (verdict, summary) = if !findings.is_empty() {
            let effects =
                if effects == 0 { String::new() } else { format!(", and {}", text::count(effects, "effect")) };
            (Verdict::Problem, format!("Found {problems} {about} {subject}{effects}."))
        } else if suspicions.iter().any(|suspicion| suspicion.certainty >= doubtful) {
            (Verdict::Unknown, format!("Found no certain {no_cause} {subject}, but {suspected}."))
        } else if !remarks.unchecked.is_empty() {
            (Verdict::Unknown, format!("Found no {no_cause} {subject}, but some checks could not run."))
        } else if remarks.has_unexplained {
            (Verdict::Unknown, format!("Found no {no_cause} {subject}, but cannot confirm that it is healthy."))
        } else if !suspicions.is_empty() {
            (Verdict::Healthy, format!("Found no failure in {subject}, but {suspected}."))
        } else {
            (Verdict::Healthy, format!("Found nothing wrong {about} {subject}."))
        };
        let Remarks { notes, unchecked, not_examined, .. } = remarks;
        let not_examined = Vec::from_iter(not_examined.iter().map(|SkippedCheck { what, reason }| {
            // A user with few permissions gets many Forbidden errors, so each is cut to the missing permission.
            match reason.split_once(" is forbidden: User ").and_then(|(_, rest)| rest.split_once(" cannot ")) {
                Some((_, request)) => {
                    format!("{what}: forbidden to {}", request.split(" in API").next().unwrap_or(request))
                }
                None => format!("{what}: {reason}"),
            }
        }));
        let (silenced, shows_silenced, is_scan) = (merge(silenced), false, object.is_none());
        Self {
            object,
            verdict,
            summary,
            findings,
            suspicions,
            notes,
            unchecked,
            not_examined,
            silenced,
            shows_silenced,
            is_scan,
        }
    }

    /// Adds a flag, such as `--context=NAME`, to every suggested command.
    pub fn add_flag(&mut self, flag: &str) {
        for problem in self.findings.iter_mut().chain(&mut self.suspicions).chain(&mut self.silenced) {
            command_flags::add(&mut problem.command, flag);
            command_flags::add(&mut problem.undo, flag);
        }
    }
}

/// Whether a suspicion only says again what a finding says.
fn repeats_finding(suspicion: &Problem, findings: &[Problem]) -> bool {
    let covers = |finding: &Problem, line: &String| {
        let Reference { kind, namespace, name, .. } = &finding.object;
        // An operator logs each failure of its resources.
        let is_named = mentions(line, name) && (mentions(line, namespace) || mentions(line, kind));
        let is_quoted = || suspicion.meta.is_effect && finding.evidence.iter().any(|it| it.contains(line));
        let error = overview::error_field(line).replace("\\\"", "\"");
        let is_in_status = error.len() >= MIN_ERROR_BYTES && finding.evidence.iter().any(|it| it.contains(&error));
        ((is_named || is_in_status) && finding.object.is_custom()) || is_quoted()
    };
    match suspicion.cause {
        Cause::LogErrors if suspicion.undo.is_empty() => {
            suspicion.meta.errors.iter().all(|line| findings.iter().any(|finding| covers(finding, line)))
        }
        Cause::MissingReference => {
            findings.iter().any(|it| it.cause == Cause::Forbidden && it.meta.blamed.contains(&suspicion.object))
        }
        _ => false,
    }
}

/// Combines problems that have the same root cause, puts causes before their effects, and bounds their lines.
fn merge(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort_by_key(|problem| (Reverse(problem.certainty), problem.meta.is_effect));
    let (mut merged, mut positions) = (Vec::<Problem>::new(), BTreeMap::new());
    for mut new in problems {
        let root = new.meta.group_key.clone().unwrap_or_else(|| format!("{} {}", new.meta.scope, new.summary));
        let position = *positions.entry((new.cause as usize, root)).or_insert(merged.len());
        let Some(old) = merged.get_mut(position) else {
            new.evidence.iter_mut().chain(&mut new.logs).chain([&mut new.summary]).for_each(text::shorten);
            risk::add_cautions(&mut new.fix);
            merged.push(new);
            continue;
        };
        let pod = new.path.into_iter().rfind(|step| step.kind == "Pod" && !old.path.contains(step));
        old.also_affects.extend(new.also_affects.into_iter().chain(pod));
        old.affects.extend(new.affects);
    }
    for list in merged.iter_mut().flat_map(|problem| [&mut problem.also_affects, &mut problem.affects]) {
        list.sort();
        list.dedup();
        list.truncate(MAX_AFFECTED);
    }
    merged
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", escape(&self.summary))?;
        if !self.silenced.is_empty() {
            let hint = if self.shows_silenced { "" } else { " To see them, add --show-silenced." };
            writeln!(f, "Silenced by annotation: {}.{hint}", self.silenced.len())?;
        }
        if self.is_scan {
            overview::write(f, self.findings.iter().chain(&self.suspicions), &self.unchecked)?;
        }
        self.findings.iter().chain(&self.suspicions).try_for_each(|problem| write!(f, "\n{problem}"))?;
        self.silenced
            .iter()
            .filter(|_| self.shows_silenced)
            .try_for_each(|problem| write!(f, "\n(Silenced) {problem}"))?;
        let mut footer = Vec::from_iter(self.notes.iter().map(|note| format!("Note: {note}")));
        footer.extend(self.unchecked.iter().map(|it| format!("Could not check {}: {}", it.what, it.reason)));
        footer.extend(self.not_examined.iter().map(|what| format!("Did not examine {what}")));
        if !footer.is_empty() {
            writeln!(f)?;
        }
        footer.iter().try_for_each(|line| writeln!(f, "{}", escape(line)))
    }
}
