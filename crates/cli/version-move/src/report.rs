//! What a move could break and what it would lose.

use std::collections::BTreeMap;

use anyhow::ensure;
use features::Version;

/// The number of objects that are listed for each problem.
const MAX_SHOWN: usize = 50;

/// The affected objects, by the problem and its fix.
pub(crate) type Findings = BTreeMap<String, Vec<String>>;

/// The result of [`crate::VersionChange::check`].
#[derive(Debug, Default)]
pub struct VersionChangeReport {
    pub(crate) to: Version,
    /// What the move could break. The user must confirm these findings.
    pub(crate) risks: Findings,
    /// What the move would lose. Any of these findings prevents the move.
    pub(crate) losses: Findings,
}

fn render_findings(findings: &Findings) -> String {
    let mut lines = Vec::new();
    for (problem, objects) in findings {
        lines.push(format!("- {problem}:\n"));
        // Tenants choose parts of this text, so control characters are removed before it reaches a terminal.
        lines.extend(objects.iter().take(MAX_SHOWN).map(|it| format!("    {}\n", it.replace(char::is_control, " "))));
        lines.extend((objects.len() > MAX_SHOWN).then(|| format!("    and {} more\n", objects.len() - MAX_SHOWN)));
    }
    lines.concat()
}

impl VersionChangeReport {
    /// Fails with a list of what the move would lose, if there is anything.
    pub fn check_losses(&self) -> anyhow::Result<()> {
        let list = render_findings(&self.losses);
        ensure!(
            list.is_empty(),
            "cannot move to Kubernetes {}, which would lose or break:\n{}",
            self.to,
            list.trim_end()
        );
        Ok(())
    }

    /// Returns the list of what the move could break, or a sentence that there is nothing.
    pub fn risks(&self) -> String {
        if self.risks.is_empty() {
            return format!("Found nothing that Kubernetes {} could break.\n", self.to);
        }
        format!("Kubernetes {} could break:\n{}", self.to, render_findings(&self.risks))
    }

    /// Fails if the move would lose data. Prints the risks to stderr, and prompts unless `is_confirmed`.
    pub fn confirm_if_risky(&self, is_confirmed: bool) -> anyhow::Result<()> {
        self.always_confirm(is_confirmed || self.risks.is_empty())
    }

    /// Like [`Self::confirm_if_risky`], but also asks if there are no risks.
    pub fn always_confirm(&self, is_confirmed: bool) -> anyhow::Result<()> {
        self.check_losses()?;
        eprint!("{}", self.risks());
        if is_confirmed {
            return Ok(());
        }
        let is_yes =
            host_setup::system::confirm(std::io::stderr(), &format!("Move the cluster to Kubernetes {}?", self.to))?;
        ensure!(is_yes, "the Kubernetes version was not changed: answer y, or add --yes");
        Ok(())
    }
}
