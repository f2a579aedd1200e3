//! The result of a diagnosis. Its JSON form is the output of `coxswain why -o json`.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use crate::object::Object as _;
use crate::text::{self, escape};

/// The result of a diagnosis. `Display` renders it for a terminal, with control characters escaped.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub object: Reference,
    pub verdict: Verdict,
    /// The verdict as a sentence.
    pub summary: String,
    pub findings: Vec<Finding>,
    /// Observations that are not causes.
    pub notes: Vec<String>,
    pub unchecked: Vec<Unchecked>,
}

/// The overall result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Verdict {
    /// Every check ran and passed.
    Healthy,
    /// At least one cause was found.
    Problem,
    /// No cause was found, but the object is not ready or a check could not run.
    Unknown,
}

/// A check that could not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    pub what: String,
    pub reason: String,
}

/// The category of a finding. Scripts match these names, which docs/troubleshooting.md describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub enum Cause {
    Unschedulable,
    SchedulingGated,
    NoScheduler,
    ImagePull,
    CrashLoop,
    OOMKilled,
    ContainerFailed,
    ContainerStart,
    InitContainer,
    LivenessProbe,
    ReadinessProbe,
    StartupProbe,
    ReadinessGate,
    MissingConfigMap,
    MissingSecret,
    MissingKey,
    MissingPVC,
    MissingService,
    MissingIngressClass,
    UnboundPVC,
    VolumeFailed,
    PodSetup,
    PodFailed,
    JobFailed,
    Quota,
    PodSecurity,
    Webhook,
    CreateRejected,
    RolloutPaused,
    NoEndpoints,
    WrongPort,
    NoLoadBalancer,
    NetworkPolicy,
    DNSBlocked,
    Finalizer,
    StuckTerminating,
    DisruptionBudget,
    NodeNotReady,
    NodePressure,
    Condition,
}

/// One root cause.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub cause: Cause,
    /// The object that has the problem.
    pub object: Reference,
    /// The objects from the report's to this finding's, inclusive.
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
}

impl Finding {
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

    pub(crate) fn next(&mut self, command: String) -> &mut Self {
        self.command = command;
        self
    }
}

/// Identifies an object. `Display` gives the `KIND/NAME` that kubectl accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub name: String,
}

impl Reference {
    pub(crate) fn to(object: &Value) -> Self {
        let [api_version, kind, namespace, name] =
            [object.text("/apiVersion"), object.text("/kind"), object.namespace(), object.name()].map(str::to_owned);
        Self { api_version, kind, namespace, name }
    }

    pub(crate) fn kubectl(&self, verb: &str) -> String {
        text::kubectl(verb, &self.to_string(), &self.namespace)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.to_lowercase();
        match self.api_version.split_once('/') {
            Some((group, _)) if group.contains('.') => write!(f, "{kind}.{group}/{}", self.name),
            _ => write!(f, "{kind}/{}", self.name),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", escape(&self.summary))?;
        for finding in &self.findings {
            write!(f, "\n{finding}")?;
        }
        if !self.notes.is_empty() || !self.unchecked.is_empty() {
            writeln!(f)?;
        }
        for note in &self.notes {
            writeln!(f, "Note: {}", escape(note))?;
        }
        for Unchecked { what, reason } in &self.unchecked {
            writeln!(f, "Could not check {}: {}", escape(what), escape(reason))?;
        }
        Ok(())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}: {}", self.cause, escape(&self.summary))?;
        let mut section = |mut label: &str, lines: &[String]| {
            let mut lines = lines.iter().filter(|line| !line.is_empty());
            lines.try_for_each(|line| writeln!(f, "  {:10}{}", std::mem::take(&mut label), escape(line)))
        };
        if self.path.len() > 1 {
            section("Where:", &[Vec::from_iter(self.path.iter().map(Reference::to_string)).join(" > ")])?;
        }
        if !self.also_affects.is_empty() {
            section("Also:", &[text::list(&self.also_affects)])?;
        }
        section("Evidence:", &self.evidence)?;
        section("Log:", &Vec::from_iter(self.logs.iter().map(|line| format!("| {}", line.replace('\t', "    ")))))?;
        section("Fix:", std::slice::from_ref(&self.fix))?;
        section("Next:", std::slice::from_ref(&self.command))
    }
}
