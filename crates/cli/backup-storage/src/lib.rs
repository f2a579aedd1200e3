//! Where kubeadm's backups are kept: their names and retention ([`series`]), the host's [`settings`], and copies in
//! [`s3`] with their [`encryption`]. Nothing here reads the contents of a backup.

#![deny(missing_docs)]

mod checksum;
pub mod encryption;
pub mod s3;
pub mod series;
pub mod settings;

pub use checksum::sha256;
