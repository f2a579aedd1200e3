//! Checks of pods, including their scheduling.

pub(crate) mod flapping;
pub mod pending;
pub mod pod;
pub mod snapshot;
