//! The states of a host during an upgrade, and the actions that lead from one to the next.
//!
//! The state is stored in three symlinks in `/opt/coxswain`. Each action changes at most one of them, atomically, so
//! a command that is interrupted can be run again.
//!
//! | State | `current` | `previous` | `left` |
//! |---|---|---|---|
//! | `Settled`, `Stale` | B | A, if any | none, or B |
//! | `Upgrading` from A to B | B | A | A |
//! | `RollingBack` from B to A | A | A | B |

/// The release names that the symlinks point to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseLinks {
    pub current: String,
    pub previous: Option<String>,
    /// The symlink `left`: the release that an unfinished upgrade or rollback started from.
    pub origin: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeState {
    /// All daemons run `current`, or a release that has the same program and settings for them.
    Settled { current: String, previous: Option<String> },
    /// The symlinks look settled, but a daemon runs another release. A repeated `init` or `join` of an earlier release
    /// only moved `current`. An upgrade can return to `running` only if it is still installed.
    Stale { current: String, previous: Option<String>, running: String, is_installed: bool },
    /// An upgrade was interrupted. `from` is the last release that all daemons ran.
    Upgrading { from: String, to: String },
    /// A rollback was interrupted. `to` is the last release that all daemons are known to work with.
    RollingBack { from: String, to: String },
}

/// One step of a [`Transition`]. `From` and `To` stand for its two releases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Deletes the configuration change that was recorded when the host last moved to this release.
    ForgetConfigChange(String),
    SetOrigin(String),
    SetPrevious(Option<String>),
    /// Points `current` at the release, and then restarts the daemons that it affects, one at a time.
    Switch(TransitionEnd),
    /// Removes the WireGuard routes that only `To` uses.
    StopEncrypting,
    /// Removes the network configuration that only `From` uses.
    Retire,
    /// Reverts the cluster configuration, if this host uploaded it when it moved to `From`.
    RevertConfig,
    RemoveOrigin,
    /// Renames `left` to `previous`. In two steps, a crash between them would look like an upgrade.
    RenameOriginToPrevious,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransitionEnd {
    From,
    To,
}

#[derive(Debug)]
pub struct Transition {
    pub from: String,
    pub to: String,
    /// Moves the daemons to `to`.
    pub switch: Vec<Action>,
    /// Follows a `switch` that succeeded.
    pub commit: Vec<Action>,
    /// Follows a `switch` that failed. It is empty if the host must stay as it is.
    pub undo: Vec<Action>,
}

impl UpgradeState {
    /// `stale` is a release other than the current one that a daemon runs, and whether it is installed.
    pub fn of(ReleaseLinks { current, previous, origin }: ReleaseLinks, stale: Option<(String, bool)>) -> Self {
        // `previous` equals `current` in the middle of a transition, and then names no release to return to.
        let is_returning = previous.as_ref() == Some(&current);
        let previous = previous.filter(|_| !is_returning);
        match (origin.filter(|origin| *origin != current), stale) {
            (Some(from), _) if is_returning => Self::RollingBack { from, to: current },
            (Some(from), _) => Self::Upgrading { from, to: current },
            (None, Some((running, is_installed))) => Self::Stale { current, previous, running, is_installed },
            (None, None) => Self::Settled { current, previous },
        }
    }

    /// The release that a daemon runs after its next start.
    pub fn current(&self) -> &str {
        match self {
            Self::Settled { current, .. } | Self::Stale { current, .. } => current,
            Self::Upgrading { to, .. } | Self::RollingBack { to, .. } => to,
        }
    }

    /// The release that some daemons may still run, because a command was interrupted.
    pub fn interrupted(&self) -> Option<&str> {
        match self {
            Self::Upgrading { from, .. } | Self::RollingBack { from, .. } => Some(from),
            Self::Settled { .. } | Self::Stale { .. } => None,
        }
    }

    /// Plans `upgrade apply`. If the host already runs `to`, that at most restarts the daemons, and cannot be undone.
    pub fn upgrade(&self, to: &str) -> Transition {
        let (from, previous) = match self {
            Self::Stale { running, is_installed: true, previous, .. } => (running, previous.as_ref()),
            Self::Settled { current, previous } | Self::Stale { current, previous, .. } => (current, previous.as_ref()),
            Self::Upgrading { from: working, .. } | Self::RollingBack { to: working, .. } => (working, None),
        };
        let (mut switch, mut undo) = (vec![Action::SetOrigin(from.clone())], Vec::new());
        if from != to {
            switch.extend(self.interrupted().is_none().then(|| Action::ForgetConfigChange(to.to_owned())));
            switch.push(Action::SetPrevious(Some(from.clone())));
            undo = vec![
                Action::SetOrigin(to.to_owned()),
                Action::Switch(TransitionEnd::From),
                Action::StopEncrypting,
                Action::RemoveOrigin,
                Action::SetPrevious(previous.filter(|previous| *previous != from).cloned()),
            ];
        }
        switch.push(Action::Switch(TransitionEnd::To));
        let commit = vec![Action::Retire, Action::RemoveOrigin];
        Transition { from: from.clone(), to: to.to_owned(), switch, commit, undo }
    }

    /// Plans `upgrade rollback`, if there is a release to return to. A failed rollback is not undone, because other
    /// hosts may have to follow before the store has a quorum.
    pub fn rollback(&self) -> Option<Transition> {
        let (from, to) = match self {
            Self::Settled { current, previous } | Self::Stale { current, previous, .. } => {
                (current, previous.as_ref()?)
            }
            Self::Upgrading { from, to } => (to, from),
            Self::RollingBack { from, to } => (from, to),
        };
        let mut switch = Vec::from_iter(self.interrupted().is_none().then(|| Action::ForgetConfigChange(to.clone())));
        switch.extend([Action::SetOrigin(from.clone()), Action::Switch(TransitionEnd::To)]);
        let commit = vec![Action::Retire, Action::RevertConfig, Action::RenameOriginToPrevious];
        Some(Transition { from: from.clone(), to: to.clone(), switch, commit, undo: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host with two daemons.
    #[derive(Clone, Debug, PartialEq)]
    struct Host {
        links: ReleaseLinks,
        daemons: [String; 2],
    }

    fn settled(current: &str, previous: Option<&str>) -> Host {
        let links = ReleaseLinks { current: current.into(), previous: previous.map(Into::into), origin: None };
        Host { links, daemons: [current.into(), current.into()] }
    }

    impl Host {
        fn state(&self) -> UpgradeState {
            let stale = self.daemons.iter().find(|running| **running != self.links.current);
            UpgradeState::of(self.links.clone(), stale.map(|running| (running.clone(), true)))
        }

        /// Returns the host after each single change of a transition, which are the points where it can crash.
        fn run(&self, transition: &Transition, fails: bool) -> Vec<Host> {
            let (mut host, mut all) = (self.clone(), Vec::new());
            for action in transition.switch.iter().chain(if fails { &transition.undo } else { &transition.commit }) {
                match action.clone() {
                    Action::SetOrigin(release) => host.links.origin = Some(release),
                    Action::SetPrevious(release) => host.links.previous = release,
                    Action::RemoveOrigin => host.links.origin = None,
                    Action::RenameOriginToPrevious => host.links.previous = host.links.origin.take(),
                    Action::Switch(side) => {
                        let release = if side == TransitionEnd::To { &transition.to } else { &transition.from };
                        host.links.current.clone_from(release);
                        for index in 0..2 {
                            all.push(host.clone());
                            host.daemons[index].clone_from(release);
                        }
                    }
                    Action::ForgetConfigChange(_) | Action::StopEncrypting | Action::Retire | Action::RevertConfig => {}
                }
                all.push(host.clone());
            }
            all
        }

        fn upgrade(&self, to: &str, fails: bool) -> Vec<Host> {
            self.run(&self.state().upgrade(to), fails)
        }

        fn rollback(&self) -> Option<Vec<Host>> {
            Some(self.run(&self.state().rollback()?, false))
        }
    }

    /// Splits the points of a command into those where it is unfinished, and its end.
    fn crashes(mut points: Vec<Host>) -> (Vec<Host>, Host) {
        let end = points.pop().expect("an action");
        (points, end)
    }

    #[test]
    fn an_upgrade_that_crashes_is_finished_by_running_it_again() {
        let (points, end) = crashes(settled("a", Some("z")).upgrade("b", false));
        assert_eq!(end, settled("b", Some("a")));
        for host in points {
            let (again, end_again) = crashes(host.upgrade("b", false));
            assert_eq!(end_again, end, "{host:?}");
            for twice in again {
                assert_eq!(crashes(twice.upgrade("b", false)).1, end, "{host:?} then {twice:?}");
            }
        }
    }

    #[test]
    fn an_upgrade_that_crashes_after_switching_can_be_rolled_back() {
        let points = settled("a", Some("z")).upgrade("b", false);
        for host in points.into_iter().filter(|host| host.links.current == "b") {
            assert_eq!(crashes(host.rollback().expect("a target")).1, settled("a", Some("b")), "{host:?}");
        }
    }

    #[test]
    fn a_rollback_that_crashes_is_finished_by_running_it_again() {
        let upgraded = settled("b", Some("a"));
        let interrupted = settled("a", None).upgrade("b", false).into_iter().filter(|host| host.links.current == "b");
        for start in interrupted.chain([upgraded]) {
            let (points, end) = crashes(start.rollback().expect("a target"));
            assert_eq!(end, settled("a", Some("b")));
            for host in points {
                assert_eq!(crashes(host.rollback().expect("a target")).1, end, "{host:?}");
                assert_eq!(crashes(host.upgrade("b", false)).1, settled("b", Some("a")), "{host:?}");
            }
        }
    }

    #[test]
    fn a_failed_upgrade_returns_to_the_working_release_also_after_a_crash() {
        for previous in [None, Some("z")] {
            let (points, end) = crashes(settled("a", previous).upgrade("b", true));
            assert_eq!(end, settled("a", previous));
            for host in points {
                assert_eq!(crashes(host.upgrade("b", false)).1, settled("b", Some("a")), "{host:?}");
                if host.links.current == "b" || host.state().interrupted().is_some() {
                    assert_eq!(crashes(host.rollback().expect("a target")).1, settled("a", Some("b")), "{host:?}");
                }
            }
        }
    }

    #[test]
    fn a_host_without_another_release_cannot_roll_back() {
        assert_eq!([None, Some("a")].map(|previous| settled("a", previous).rollback()), [None, None]);
    }
}
