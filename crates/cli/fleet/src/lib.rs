//! `kubeadm fleet`: upgrades, reconfigures, reboots or rolls back every host of a cluster by one signed order.
//!
//! 1. The command (`cli`) shows a `plan`, signs an `order` and publishes it in a ConfigMap (`cluster`).
//! 2. Each host's `agent` verifies it against the key pinned on its disk (`local`), fetches its `package` from the
//!    control-plane nodes (`transfer`), and writes a `report` to its Node.
//! 3. Every control-plane agent reads the reports and gives hosts their turns (`schedule`). There is no leader.
//! 4. On its turn, a host runs its `step`: an optional `drain`, and then the installation, the `named_files` and
//!    `kubeadm upgrade`, or a `reboot`.
//!
//! Only the signed order decides what a host runs. The rest of the API only decides when.

#![deny(missing_docs)]

mod agent;
mod cli;
mod cluster;
mod drain;
mod host;
mod local;
mod named_files;
mod order;
mod package;
mod plan;
mod reboot;
mod report;
mod schedule;
mod status;
mod step;
mod transfer;

pub use cli::{Fleet, SIGNING_KEY_PATH, enable, join_flag, resume_after_restore};
pub use host::Host;
pub use local::UNITS;
pub use order::TrustAnchor;
pub use plan::is_older_release;
pub use report::version_of;
pub use status::check;
pub use transfer::PORT;
