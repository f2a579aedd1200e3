//! CSI migration (KEP-625): translates in-tree cloud volumes to the CSI volumes that replace them.
//!
//! Stored objects never change. Each daemon translates what it reads, and so do the CSI sidecars, which also translate
//! StorageClass parameters. All must derive the same volume handle, because VolumeAttachments are named after it.

mod plugin;
mod source;
#[cfg(test)]
mod tests;
mod topology;
mod translate;

pub use self::plugin::Plugin;
pub use self::source::{Error, source};
pub use self::translate::{inline, translate_pv};
