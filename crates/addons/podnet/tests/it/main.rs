//! Routes, rules and configuration in a real kernel, inside network namespaces made for the test.

mod cloud;
mod encryption;
mod fail_closed;
mod kernel;
mod mock_api;
mod node;
mod other_plugins;
mod policies;
mod vxlan;
mod wire;
