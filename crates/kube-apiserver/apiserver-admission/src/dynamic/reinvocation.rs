//! Tracks which mutating webhooks and policies must run again because a later one has changed the object.

use std::collections::HashSet;

/// The first round runs all of them. The second runs those with `reinvocationPolicy: IfNeeded` that ran before another
/// one changed the object.
#[derive(Debug, Default)]
pub struct Reinvocation {
    is_second_round: bool,
    invoked: HashSet<String>,
    due: HashSet<String>,
}

impl Reinvocation {
    /// Returns 0 in the first round, and 1 in the second.
    pub fn round_number(&self) -> usize {
        self.is_second_round.into()
    }

    pub fn should_invoke(&self, id: &str) -> bool {
        !self.is_second_round || self.due.contains(id)
    }

    /// Records an invocation, and whether it changed the object.
    pub fn record(&mut self, id: &str, reinvokes: bool, changed: bool) {
        if changed {
            self.record_change();
        }
        if reinvokes {
            self.invoked.insert(id.to_owned());
        }
    }

    /// Records that the object has changed since the invocations so far.
    pub fn record_change(&mut self) {
        self.due.extend(self.invoked.drain());
    }

    pub fn begin_second_round(&mut self) {
        self.is_second_round = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_reinvokes_earlier_webhooks() {
        let mut rounds = Reinvocation::default();
        rounds.record("a", true, true);
        rounds.record("never", false, false);
        rounds.record("b", true, true);
        rounds.record("c", true, false);
        assert!(rounds.should_invoke("anybody"));
        rounds.begin_second_round();
        assert_eq!(["a", "never", "b", "c"].map(|id| rounds.should_invoke(id)), [true, false, false, false]);
        // The server's own plugins have changed it, too.
        rounds.record_change();
        assert_eq!(["a", "never", "b", "c"].map(|id| rounds.should_invoke(id)), [true, false, true, true]);
    }
}
