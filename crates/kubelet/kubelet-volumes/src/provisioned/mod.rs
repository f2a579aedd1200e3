//! Volumes of the built-in StorageClasses: creation, usage, deletion and orphans. See `local_volumes` for the protocol.

pub(crate) mod capacity;
pub(crate) mod deleted;
pub(crate) mod disk_guard;
pub(crate) mod image_file;
pub(crate) mod purger;
pub(crate) mod receivers;
pub(crate) mod reclaim;
pub(crate) mod records;
#[cfg(test)]
mod tests;
pub(crate) mod undelete;
pub(crate) mod usage;
pub(crate) mod work_dir;
