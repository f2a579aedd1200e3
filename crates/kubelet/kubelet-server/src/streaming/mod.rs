//! exec, attach and port-forward: the client's WebSocket or SPDY on one side, the runtime's SPDY
//! streaming server on the other.

pub mod bridge;
pub(crate) mod dictionary;
pub mod spdy;
pub(crate) mod stdin_guard;
pub(crate) mod tunnel;
pub mod upgrade;
