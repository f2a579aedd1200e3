//! The problems that checks find, and how they become a report.

pub mod command_flags;
pub mod outcome;
pub(crate) mod overview;
pub mod problem;
pub mod report;
pub mod risk;
