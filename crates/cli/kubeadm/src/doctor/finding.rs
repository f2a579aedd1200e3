//! The results of checks, and their output format. No IO.

/// A check that returns a text with this prefix did not run.
const SKIPPED_PREFIX: &str = "skipped: ";
/// The most names that [`abbreviate_names`] lists.
const MAX_NAMES: usize = 5;

/// Only `Fail` changes the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Ok,
    /// The check did not run, so nothing is known.
    Skip,
    Warn,
    Fail,
}

/// One line of the report. A check can return it as its error, to choose its own status and fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Finding {
    pub(super) status: Status,
    pub(super) text: String,
    pub(super) fix: Option<String>,
}

impl Finding {
    fn new(status: Status, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), fix: None }
    }

    pub(super) fn ok(text: impl Into<String>) -> Self {
        Self::new(Status::Ok, text)
    }

    /// The check did not run, for this reason.
    pub fn skip(reason: impl Into<String>) -> Self {
        Self::new(Status::Skip, reason)
    }

    /// Reports something that matters during an incident, but may be intended.
    pub fn warn(text: impl Into<String>) -> Self {
        Self::new(Status::Warn, text)
    }

    pub fn fail(text: impl Into<String>) -> Self {
        Self::new(Status::Fail, text)
    }

    /// Overrides the check's default fix.
    #[must_use]
    pub fn with_fix(self, fix: impl Into<String>) -> Self {
        Self { fix: Some(fix.into()), ..self }
    }

    /// Converts the result of a check. A text that starts with `skipped: ` means that it did not run.
    pub fn of(result: anyhow::Result<String>) -> Self {
        match result {
            Ok(text) => text.strip_prefix(SKIPPED_PREFIX).map_or_else(|| Self::ok(&text), Self::skip),
            Err(error) => error.downcast().unwrap_or_else(|error| Self::fail(format!("{error:#}"))),
        }
    }

    /// Returns the first of `names` that the text mentions.
    pub fn first_mentioned_name<'a>(&self, names: &[&'a str]) -> Option<&'a str> {
        let mut words = self.text.split([' ', ':', ';']);
        words.find_map(|word| names.iter().copied().find(|name| *name == word))
    }

    pub(super) fn is_problem(&self) -> bool {
        matches!(self.status, Status::Warn | Status::Fail)
    }

    /// Formats the finding for a terminal. Its text may come from the cluster, so control characters are escaped.
    pub(super) fn render(&self, check: &str, default_fix: &str) -> String {
        let status = match self.status {
            Status::Ok => "ok",
            Status::Skip => "skip",
            Status::Warn => "warn",
            Status::Fail => "FAIL",
        };
        let line = format!("{status:<5} {check:<17} {}\n", inspect::escape(&self.text));
        let fix = self.fix.as_deref().unwrap_or(default_fix);
        if self.is_problem() { format!("{line}{:24}fix: {}\n", "", inspect::escape(fix)) } else { line }
    }
}

/// Joins the first few names, and counts the others.
pub(super) fn abbreviate_names(all: &[&str]) -> String {
    match all.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => all.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_did_not_run_is_neither_ok_nor_a_failure() {
        let render = |result| Finding::of(result).render("Store", "usual");
        assert_eq!(render(Ok("3 members".into())), "ok    Store             3 members\n");
        assert_eq!(render(Ok("skipped: a worker".into())), "skip  Store             a worker\n");
        assert_eq!(render(Err(Finding::skip("no API").into())), "skip  Store             no API\n");
    }

    #[test]
    fn a_failure_has_its_own_fix_or_the_default() {
        let fix =
            |error| Finding::of(Err(error)).render("Store", "usual").lines().last().map(|it| it.trim().to_owned());
        assert_eq!(fix(anyhow::anyhow!("down")).as_deref(), Some("fix: usual"));
        assert_eq!(fix(Finding::fail("down").with_fix("start it").into()).as_deref(), Some("fix: start it"));
    }

    #[test]
    fn text_from_the_cluster_cannot_forge_a_line() {
        let text = Finding::fail("a\nok    Store\x1b[2J").with_fix("b\rc").render("Pods", "");
        assert_eq!(text.matches(char::is_control).count(), 2, "{text}");
    }

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(abbreviate_names(&["a"; 5]), "a, a, a, a, a");
        assert_eq!(abbreviate_names(&["a"; 7]), "a, a, a, a, a and 2 more");
    }
}
