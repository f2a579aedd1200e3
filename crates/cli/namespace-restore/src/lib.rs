//! `restore-namespace`, which creates the objects of a namespace, or one PVC, again in a running cluster.
//!
//! `saved` combines a backup with what `history` reads from the object history. `plan` compares that with what
//! `cluster` reads, using `manifest` and `volumes`, and `execute` creates the objects. `saved`, `plan`, `manifest` and
//! `volumes` do no IO.

mod cluster;
mod command;
mod execute;
mod history;
mod manifest;
mod object;
mod plan;
mod progress;
mod request;
mod saved;
mod volume_backups;
mod volumes;

pub use self::command::{Backups, run};
pub use self::request::Options;
pub use self::saved::Backup;
