//! Changes the kernel's packet filter with the `iptables` commands, `nft`, and conntrack over netlink.
//!
//! All calls act in the network namespace of the process. This crate does not interpret the rules.

mod command;
pub mod conntrack;
mod generation;
pub mod iptables;
pub mod nft;
#[cfg(feature = "testing")]
pub mod testing;

pub use command::Error;
pub use generation::LastCheck;
pub use iptables::{Capabilities, Iptables};
