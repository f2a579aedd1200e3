//! The result of a migration check.

use serde::Serialize;

/// Whether a finding prevents switching the control plane and kube-proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Must be fixed before switching.
    Blocker,
    /// Does not prevent switching.
    Warning,
}

/// Something that would break, be lost or behave differently.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Whether it prevents switching.
    pub severity: Severity,
    /// The component or object.
    pub subject: String,
    /// The effect of switching without a fix.
    pub problem: String,
    /// The recommended action.
    pub fix: &'static str,
}

impl Severity {
    pub(crate) fn finding(self, subject: &str, problem: impl Into<String>, fix: &'static str) -> Finding {
        Finding { severity: self, subject: subject.to_owned(), problem: problem.into(), fix }
    }
}
