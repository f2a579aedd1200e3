//! Moves a cluster to another Kubernetes version, for `kubeadm` and `coxswain`. Only `--emulated-version` changes.
//!
//! 1. [`VersionChange::check`] compares the daemons' gates before and after (`settings`), and reads the cluster's `objects`.
//!    Its [`VersionChangeReport`] lists what the move could break, and what it would lose.
//! 2. The cluster records its new version.
//! 3. Each host switches its daemons as far as the `order` allows: no daemon is ever newer than an API server.
//!    [`VersionMove`] does this for a kubeadm [`Host`].
//!
//! Nothing records progress. Each run compares what is running with the cluster's version, so it can be repeated.

#![deny(missing_docs)]

pub mod choice;
mod host;
mod objects;
mod order;
mod report;
mod selinux;
mod settings;
pub mod stored;
mod units;
mod versions;

pub use host::{Host, VersionMove, check_rollback, diagnose, hosts_not_at, print_version};
pub use report::VersionChangeReport;
pub use settings::{DaemonSettings, VersionChange};
pub use units::{host_state, write_versions};
pub use versions::{DAEMONS, FLAG, Versions, of_arguments, parse_kubeadm_version};
