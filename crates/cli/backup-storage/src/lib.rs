//! Where kubeadm's backups are kept: their names and retention ([`series`]), the host's [`settings`], copies in
//! [`s3`] with their [`encryption`], the cluster's own [`key`], and their [`handover`] to another host. Nothing here reads the contents of a backup.

#![deny(missing_docs)]

mod checksum;
pub mod encryption;
pub mod handover;
pub mod key;
mod listing;
pub mod s3;
#[cfg(test)]
mod s3_tests;
pub mod series;
pub mod settings;
mod tls;

pub use checksum::sha256;
