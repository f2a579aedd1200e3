//! Records which store holds the Leases, so that API servers with different flags cannot elect two leaders.
//!
//! Each store may have a [`Marker`]. Every Lease write compares the marker's revision, so changing it stops
//! all writers at once. A cluster that never had a Lease override has no markers.
//!
//! Older and upstream API servers ignore the marker, so the main store also gets a Namespace key with an undecodable
//! value. Their namespace list then fails: older servers serve no objects, and upstream's reject Lease writes.

use std::fmt;

use etcd_client::{Compare, CompareOp, Txn, TxnOp};

use super::{Error, Store, prefix_end};

/// The annotation by which an API server declares that it obeys the marker. It is on the server's endpoint lease, and
/// on its identity Lease. There the value is the holder, because an older server would keep the annotation.
pub const SUPPORT_ANNOTATION: &str = "coxswain.io/lease-location";

/// Returns the key of the marker. `prefix` is `--etcd-prefix`.
pub fn key(prefix: &str) -> String {
    format!("/{}/leases-location", prefix.trim_matches('/'))
}

/// Returns the undecodable Namespace key that stops older servers, which log it. It sorts after all namespaces.
pub(super) fn guard_key(prefix: &str) -> String {
    format!("/{}/namespaces/~leases-were-moved/upgrade-this-server-or-move-them-back", prefix.trim_matches('/'))
}

/// Returns the operation that sets or removes the guard, for a transaction that writes `marker` to the main store.
pub fn update_guard(prefix: &str, marker: &Marker) -> TxnOp {
    match marker {
        Marker::Moved(_) => TxnOp::put(guard_key(prefix), "see kubeadm move-leases", None),
        Marker::Active(_) => TxnOp::delete(guard_key(prefix), None),
    }
}

/// Returns the end of the key range under `directory`. For namespaces, the range ends before [`guard_key`].
pub(super) fn range_end(prefix: &str, directory: &str) -> Vec<u8> {
    if directory.strip_prefix(prefix) == Some("/namespaces/") {
        guard_key(prefix).into_bytes()
    } else {
        prefix_end(directory)
    }
}

/// Says whether a store holds the Leases. The ID links the main store to the one that does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marker {
    /// This store holds the Leases.
    Active(String),
    /// The store that is active with this ID holds the Leases. During a move, there is none.
    Moved(String),
}

impl Marker {
    /// Parses `active ID` or `moved ID`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        match std::str::from_utf8(value).ok()?.trim().split_once(' ')? {
            ("active", id) => Some(Self::Active(id.to_owned())),
            ("moved", id) => Some(Self::Moved(id.to_owned())),
            _ => None,
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Active(id) => write!(f, "active {id}"),
            Self::Moved(id) => write!(f, "moved {id}"),
        }
    }
}

pub(crate) const MOVED: &str = "the Leases were moved out of this API server's store: finish `kubeadm move-leases` if it \
                                was interrupted, and name their store in --etcd-servers-overrides, or move them back \
                                with `kubeadm move-leases --from`";
const LEASES_HIDDEN_ERROR: &str = "--etcd-servers-overrides would hide the Leases in --etcd-servers: move them with \
                      `kubeadm move-leases` first. If upstream API servers already use this override, keep it and see \
                      \"Move Leases\" in docs/store.md";
const WRONG_STORE: &str = "the store in --etcd-servers-overrides does not hold this cluster's Leases: correct the flag, \
                           restore that store, or finish `kubeadm move-leases`";

/// The result of [`verify`].
pub(crate) enum Location {
    /// The store held the Leases at `revision`, and does while its marker has the revision `fence`.
    Verified {
        fence: u64,
        revision: u64,
    },
    Refused(&'static str),
}

/// Checks that the Leases are in `separate`, or else in `main`. A cluster without Leases adopts `separate`.
pub(crate) async fn verify(main: &Store, separate: Option<&Store>) -> Result<Location, Error> {
    let Some(separate) = separate else {
        let (marker, verified) = read_marker(main).await?;
        return Ok(if matches!(marker, Some(Marker::Moved(_))) { Location::Refused(MOVED) } else { verified });
    };
    if read_marker(main).await?.0.is_none() {
        let leases = format!("{}/leases/", main.prefix);
        if main.page(&leases, &leases, 0, 1).await?.count == 0 {
            create(separate, &Marker::Active(uuid::Uuid::new_v4().to_string()), None, None).await?;
            let (Some(Marker::Active(id)), _) = read_marker(separate).await? else {
                return Ok(Location::Refused(WRONG_STORE));
            };
            let is_empty = Compare::mod_revision(&*leases, CompareOp::Equal, 0).with_range(prefix_end(&leases));
            // Existing Leases are from upstream servers with the same override, which must keep working.
            let is_new = separate.page(&leases, &leases, 0, 1).await?.count == 0;
            let moved = Marker::Moved(id);
            create(main, &moved, Some(is_empty), is_new.then(|| update_guard(&main.prefix, &moved))).await?;
        }
    }
    let (Some(Marker::Moved(id)), _) = read_marker(main).await? else {
        return Ok(Location::Refused(LEASES_HIDDEN_ERROR));
    };
    let (marker, verified) = read_marker(separate).await?;
    Ok(if marker == Some(Marker::Active(id)) { verified } else { Location::Refused(WRONG_STORE) })
}

/// Returns the marker, and the result to report if it is accepted. An unknown marker counts as a move to no store.
async fn read_marker(store: &Store) -> Result<(Option<Marker>, Location), Error> {
    let (stored, revision) = store.get(&key(&store.prefix)).await?;
    let fence = stored.as_ref().map_or(0, |stored| stored.revision);
    let marker = stored.map(|stored| Marker::parse(&stored.value).unwrap_or(Marker::Moved(String::new())));
    Ok((marker, Location::Verified { fence, revision }))
}

/// Writes a marker and `guard`, if there is no marker and `condition` holds.
async fn create(store: &Store, marker: &Marker, condition: Option<Compare>, guard: Option<TxnOp>) -> Result<(), Error> {
    let key = key(&store.prefix);
    let conditions = Vec::from_iter(condition.into_iter().chain([Compare::mod_revision(&*key, CompareOp::Equal, 0)]));
    let writes = Vec::from_iter(guard.into_iter().chain([TxnOp::put(key, marker.to_string(), None)]));
    store.txn(Txn::new().when(conditions).and_then(writes)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        assert_eq!(key("registry/"), "/registry/leases-location");
        for (text, marker) in [("active a.1", Marker::Active("a.1".into())), ("moved b", Marker::Moved("b".into()))] {
            assert_eq!(marker.to_string(), text);
            assert_eq!(Marker::parse(format!("{text}\r\n").as_bytes()), Some(marker));
        }
        assert_eq!(["", "active", "active ", "gone a"].map(|text| Marker::parse(text.as_bytes())), [const { None }; 4]);
    }
}
