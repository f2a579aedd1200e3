//! Backups of built-in volumes, in restic repositories on other nodes or in S3. See `docs/design/node.md`.
//!
//! `job` takes them, one `group` of volumes at a time. restic runs on the volume's node, and reaches the `repository` in
//! its `store` through this process's `gateway`. The `catalog` finds the backups again, by their `record`s.

mod access;
mod catalog;
mod gateway;
mod group;
mod job;
mod record;
mod repository;
mod restore;
mod selection;
mod store;

pub(crate) use self::catalog::is_unreachable;
pub use self::catalog::{Backup, Catalog, Config, stored_on_node};
pub use self::job::{Job, is_limitation, protected_volumes};
pub use self::record::{BackupRecord, newest_of_one_run};
pub use self::restore::{is_unfinished_restore, new_volume_name, record_binding};
pub use self::selection::{Protected, group_by_pods};
pub use crate::kubelets::KubeletCredentials;
pub use crate::objects::{claims as claims_of_pod, format_age};
