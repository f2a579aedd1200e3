//! The API server's resource endpoints: verbs, subresources, the write path and the default objects.
//!
//! It may depend on the model, request, storage, auth and admission layers.

// Proving that the router's future is `Send` exceeds the default limit in incremental builds.
#![recursion_limit = "256"]

pub mod bootstrap;
pub mod call;
pub mod decode;
pub mod proxy;
pub mod response;
pub mod review;
pub mod router;
pub mod subresource;
pub mod verbs;
pub mod websocket;
pub mod write;
