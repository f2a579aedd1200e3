//! StorageVersionMigration.

use api::ErrorList;
use api::promoted::StorageVersionMigration;

use crate::strategy::{Context, Strategy};

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = StorageVersionMigration;

    fn default(&self, _object: &mut StorageVersionMigration) {}

    fn validate_create(&self, _object: &StorageVersionMigration, _ctx: &Context) -> ErrorList {
        ErrorList::new()
    }

    fn validate_update(
        &self,
        _new: &StorageVersionMigration,
        _old: &StorageVersionMigration,
        _ctx: &Context,
    ) -> ErrorList {
        ErrorList::new()
    }
}
