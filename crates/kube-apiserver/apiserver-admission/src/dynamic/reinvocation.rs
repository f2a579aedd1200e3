//! Tracks which mutating webhooks and policies must run again because a later one has changed the object.

use std::collections::HashSet;

/// The first round runs all of them. The second runs those with `reinvocationPolicy: IfNeeded` that ran before another
/// one changed the object.
#[derive(Debug, Default)]
pub struct Reinvocation {
    second: bool,
    asked: HashSet<String>,
    due: HashSet<String>,
}

impl Reinvocation {
    /// Returns the number of the round, counting from 0.
    pub fn number(&self) -> usize {
        self.second.into()
    }

    pub fn asks(&self, id: &str) -> bool {
        !self.second || self.due.contains(id)
    }

    /// Records an invocation, and whether it changed the object.
    pub fn note(&mut self, id: &str, reinvokes: bool, changed: bool) {
        if changed {
            self.changed();
        }
        if reinvokes {
            self.asked.insert(id.to_owned());
        }
    }

    /// Records that the object has changed since the invocations so far.
    pub fn changed(&mut self) {
        self.due.extend(self.asked.drain());
    }

    pub fn begin_second(&mut self) {
        self.second = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_asked_before_a_change_is_asked_again() {
        let mut rounds = Reinvocation::default();
        rounds.note("a", true, true);
        rounds.note("never", false, false);
        rounds.note("b", true, true);
        rounds.note("c", true, false);
        assert!(rounds.asks("anybody"));
        rounds.begin_second();
        assert_eq!(["a", "never", "b", "c"].map(|id| rounds.asks(id)), [true, false, false, false]);
        // The server's own plugins have changed it, too.
        rounds.changed();
        assert_eq!(["a", "never", "b", "c"].map(|id| rounds.asks(id)), [true, false, true, true]);
    }
}
