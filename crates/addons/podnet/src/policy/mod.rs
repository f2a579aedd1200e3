//! NetworkPolicy, enforced for the pods of this node in one nftables table.
//!
//! [`netpolicy::plan`] resolves selectors and port names to addresses and numbers, [`render`] makes the table's text of that; both
//! are pure. [`table`] writes it, and [`run`] says when. Each node filters what its own pods send and receive, so a
//! connection between two nodes is judged twice: as egress on one, as ingress on the other.

pub(crate) mod marks;
pub mod render;
pub mod run;
mod subjects;
pub mod table;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod watch_tests;
