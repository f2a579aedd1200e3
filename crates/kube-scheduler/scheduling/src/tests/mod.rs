//! Tests that run whole scheduling cycles, and so depend on every other module.

mod capacity_scoring;
mod devices;
mod preemption;
mod result_cache;
