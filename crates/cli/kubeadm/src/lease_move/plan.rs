//! Decides from the state of both stores how to continue a move. Pure.

use apiserver_storage::store::lease_location::Marker;

/// Precedes the ID of a claim that can no longer be completed.
pub const CANCELLED_PREFIX: &str = "cancelled ";
const OCCUPIED: &str = "the target store already holds other Leases: if upstream API servers already use it, see \
                        \"Move Leases\" in docs/store.md";

#[derive(Debug, Default)]
pub struct StoreState {
    pub is_main: bool,
    pub marker: Option<Marker>,
    /// The ID of an unfinished move into this store.
    pub claim: Option<String>,
    pub has_leases: bool,
}

impl StoreState {
    pub fn open_claim(&self) -> Option<&str> {
        self.claim.as_deref().filter(|claim| !claim.starts_with(CANCELLED_PREFIX))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// The source serves the Leases.
    Begin,
    /// The source is frozen for a move to this target.
    Resume,
    /// The target is frozen for the opposite move with this ID, and still has all Leases.
    Cancel(String),
    /// The target serves the Leases.
    CleanUp,
}

pub fn next_action(source: &StoreState, target: &StoreState) -> Result<Action, &'static str> {
    use Marker::{Active, Moved};
    let opposite = source.claim.as_deref().map(|claim| claim.trim_start_matches(CANCELLED_PREFIX));
    match (&source.marker, &target.marker) {
        (Some(Moved(id)), Some(Active(active))) if id == active => Ok(Action::CleanUp),
        (Some(Moved(id)), None | Some(Moved(_))) if target.open_claim() == Some(id) => Ok(Action::Resume),
        (None | Some(Moved(_)), Some(Moved(id))) if opposite == Some(id) => Ok(Action::Cancel(id.clone())),
        (Some(Active(active)), Some(Moved(id))) if id == active => Ok(Action::Begin),
        (None | Some(Active(_)), None | Some(Moved(_))) if source.is_main && !target.has_leases => Ok(Action::Begin),
        (None | Some(Active(_)), _) if source.is_main => Err(OCCUPIED),
        (_, None | Some(Active(_))) if target.is_main => Err("the Leases are already in the main store"),
        _ if source.is_main => Err("the main store does not serve the Leases: move them back with --from first"),
        _ => Err("that store does not serve this cluster's Leases: check the URL, or rerun the interrupted command"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_store_of_an_interrupted_move_can_continue_it() {
        let cancel = || Some(Action::Cancel("a".to_owned()));
        // The main store's marker; the other's marker, claim and content; the actions for --to and for --from.
        for (main, marker, claim, has_leases, expected) in [
            ("", "", None, false, [Some(Action::Begin), None]),
            ("", "", None, true, [None, None]),
            ("", "active a", None, false, [None, None]),
            ("moved a", "", None, false, [None, None]),
            ("moved a", "", Some("b"), true, [None, None]),
            ("moved a", "active b", None, true, [None, None]),
            ("moved a", "", Some("a"), true, [Some(Action::Resume), cancel()]),
            ("moved a", "moved a", Some("cancelled a"), false, [None, cancel()]),
            ("moved a", "active a", None, true, [Some(Action::CleanUp), Some(Action::Begin)]),
            ("active a", "moved a", None, true, [Some(Action::Begin), Some(Action::CleanUp)]),
        ] {
            let main = StoreState { is_main: true, marker: Marker::parse(main.as_bytes()), ..StoreState::default() };
            let other = StoreState {
                is_main: false,
                marker: Marker::parse(marker.as_bytes()),
                claim: claim.map(str::to_owned),
                has_leases,
            };
            assert_eq!(
                [next_action(&main, &other).ok(), next_action(&other, &main).ok()],
                expected,
                "{main:?} {other:?}"
            );
        }
    }
}
