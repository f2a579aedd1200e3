//! NetworkPolicy, enforced for the pods of this node in one nftables table.
//!
//! [`netpolicy::plan`] resolves selectors and port names to addresses and numbers, and [`render`] turns that into the
//! table's text. Both are pure. [`table`] writes the table, and [`run`] decides when. Each node filters what its own
//! pods send and receive, so a connection between two nodes is checked twice: as egress on one, and as ingress on the
//! other.

pub(crate) mod marks;
pub mod render;
pub mod run;
pub mod table;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod watch_tests;
mod watches;
