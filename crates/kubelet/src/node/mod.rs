//! This node at the API server: its object, its status, its heartbeat.

pub mod capacity;
pub mod certificates;
mod drivers;
pub mod evictor;
pub mod identity;
pub mod image_gc;
pub mod kernel;
pub mod lease;
pub mod own;
pub mod pressure;
pub mod register;
pub mod reserve;
pub mod shutdown;
pub mod status;
