//! The events that a watcher asks for.

use crate::kv::KeyRange;
use crate::record::VersionFields;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    pub range: KeyRange,
    pub no_put: bool,
    pub no_delete: bool,
}

impl Filter {
    pub(crate) fn matches(&self, kv: VersionFields<'_>) -> bool {
        let unwanted = if kv.is_tombstone() { self.no_delete } else { self.no_put };
        !unwanted && self.range.contains(kv.key)
    }
}
