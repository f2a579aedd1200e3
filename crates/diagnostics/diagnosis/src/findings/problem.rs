//! A finding, with its certainty, its effects and the change that preceded it.

use std::fmt;

use jiff::Timestamp;
use serde::Serialize;

use crate::cluster::log;
use crate::custom_resources::links::Link;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, escape};

/// How many other log lines the text output shows when the log has an error line.
const CONTEXT_LINES: usize = 4;

/// How a problem affects the verdict. All but `Certain` are listed as suspicions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Certainty {
    /// Often intended. The verdict can still be `Healthy`.
    Advice,
    /// The configuration has no effect or cannot work, but nothing is seen to fail. This counts as a `Symptom` for a
    /// named object, and as `Advice` in a scan.
    Latent,
    /// Something is seen to fail. The verdict is at best `Unknown`.
    Symptom,
    Certain,
}

/// A root cause, or a suspected one.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub cause: Cause,
    /// The object that has the problem.
    pub object: Reference,
    /// The objects from the diagnosed one to `object`, inclusive.
    pub path: Vec<Reference>,
    pub summary: String,
    pub evidence: Vec<String>,
    /// The last log lines of a failed container.
    pub logs: Vec<String>,
    /// Advice, which may be empty.
    pub fix: String,
    /// The next command to run. It changes nothing without further input.
    pub command: String,
    /// Other pods with the same symptoms.
    pub also_affects: Vec<Reference>,
    /// The top-level objects that a scan traced to this cause.
    pub affects: Vec<Reference>,
    /// The recorded change that explains it best.
    pub change: Option<Change>,
    /// A shell command that reverts the fields of `change`. Empty if there is none, or if it would do harm.
    pub undo: String,
    #[serde(skip)]
    pub(crate) certainty: Certainty,
    #[serde(skip)]
    pub(crate) meta: ProblemMeta,
}

/// The data by which problems are grouped and matched with changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProblemMeta {
    /// Identifies the object or, for a pod, its controller. Equal problems in one scope are merged.
    pub scope: String,
    /// Identifies a cause that unrelated objects can share.
    pub group_key: Option<String>,
    /// Another finding explains this one.
    pub is_effect: bool,
    /// The advice already says where to make the change, so the tool that manages the object is not added to it.
    pub fix_names_location: bool,
    /// The search for an operator or CNI plugin behind this finding has run.
    pub has_root_cause_search: bool,
    /// The objects whose absence or content is the cause.
    pub blamed: Vec<Reference>,
    /// The pod's workload, ConfigMaps and Secrets.
    pub inputs: Vec<Reference>,
    /// When the pod or other object was created.
    pub created: Option<Timestamp>,
    /// The "Did you mean" line of the evidence. It is removed if the history shows that the object was deleted.
    pub name_hint: Option<String>,
    /// The object's first owner, whose silence annotation also applies.
    pub owner: Option<Link>,
    /// The value of the object's own silence annotation.
    pub silenced_causes: String,
    pub is_silenced: bool,
    /// The error lines of the log, most relevant first.
    pub errors: Vec<String>,
}

/// A write from the API server's object history.
#[derive(Clone, Debug, Serialize)]
pub struct Change {
    pub object: Reference,
    /// `Created`, `Updated` or `Deleted`.
    pub operation: String,
    pub time: String,
    /// The user or else the field manager. Empty if both are unknown.
    pub author: String,
    pub summary: String,
    /// The changed fields, each as `PATH: BEFORE -> AFTER`.
    pub fields: Vec<String>,
}

impl Problem {
    /// Adds a line of evidence, unless it is empty.
    pub(crate) fn fact(&mut self, line: String) -> &mut Self {
        self.facts([line])
    }

    pub(crate) fn facts(&mut self, lines: impl IntoIterator<Item = String>) -> &mut Self {
        self.evidence.extend(lines.into_iter().filter(|line| !line.is_empty()));
        self
    }

    pub(crate) fn fix(&mut self, advice: &str) -> &mut Self {
        advice.clone_into(&mut self.fix);
        self
    }

    /// Sets the command to run next.
    pub(crate) fn next(&mut self, command: String) -> &mut Self {
        self.command = command;
        self
    }

    /// Merges this problem with others that have the same cause and `key`, even at unrelated objects.
    pub(crate) fn group_by(&mut self, key: &str) -> &mut Self {
        self.meta.group_key = Some(key.to_owned());
        self
    }

    pub(crate) fn blame(&mut self, objects: impl IntoIterator<Item = Reference>) -> &mut Self {
        self.meta.blamed.extend(objects);
        self
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut logs = Vec::from_iter(&self.logs);
        if !self.meta.errors.is_empty() {
            logs.retain(|line| !log::is_stack_frame(line) && !self.meta.errors.iter().any(|it| it == line.trim()));
            logs.drain(..logs.len().saturating_sub(CONTEXT_LINES));
        }
        let prefix = if self.certainty == Certainty::Certain { "" } else { "Suspected " };
        let suffix = if self.meta.is_effect { " (an effect)" } else { "" };
        writeln!(f, "{prefix}{:?}: {}{suffix}", self.cause, escape(&self.summary))?;
        if self.path.len() > 1 {
            write_section(f, "Where:", [Vec::from_iter(self.path.iter().map(Reference::to_string)).join(" > ")])?;
        }
        if !self.also_affects.is_empty() {
            write_section(f, "Also:", [text::list(&self.also_affects)])?;
        }
        write_section(f, "Evidence:", &self.evidence)?;
        write_section(f, "Log:", logs.iter().map(|line| format!("| {}", line.replace('\t', "    "))))?;
        write_section(f, "Fix:", [&self.fix])?;
        write_section(f, "Next:", [&self.command])?;
        if !self.affects.is_empty() {
            write_section(f, "Affects:", [text::list(self.affects.iter().map(Reference::with_namespace))])?;
        }
        if let Some(change) = &self.change {
            write_section(f, "Change:", [&change.summary].into_iter().chain(&change.fields))?;
        }
        write_section(f, "Undo:", [&self.undo])
    }
}

/// Writes the lines that are not empty, with `label` before the first.
fn write_section(
    f: &mut fmt::Formatter<'_>,
    mut label: &str,
    lines: impl IntoIterator<Item = impl AsRef<str>>,
) -> fmt::Result {
    let mut lines = lines.into_iter().filter(|line| !line.as_ref().is_empty());
    lines.try_for_each(|line| writeln!(f, "  {:10}{}", std::mem::take(&mut label), escape(line.as_ref())))
}
