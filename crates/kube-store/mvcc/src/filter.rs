//! The events that a watcher asks for.

use crate::kv::{Event, KeyRange};
use crate::record::Fields;

/// Which events a watcher wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    pub range: KeyRange,
    pub no_put: bool,
    pub no_delete: bool,
}

impl Filter {
    pub fn matches(&self, event: &Event) -> bool {
        self.matches_version(Fields::of(&event.kv))
    }

    pub(crate) fn matches_version(&self, kv: Fields<'_>) -> bool {
        let unwanted = if kv.is_tombstone() { self.no_delete } else { self.no_put };
        !unwanted && self.range.contains(kv.key)
    }
}
