//! HTTP: what a request says, how an answer is written, and serving both over TLS.

pub mod accept;
mod batch;
pub mod body;
pub mod callers;
pub mod chain;
mod currency;
pub mod gzip;
mod indent;
pub mod info;
pub mod loan;
pub mod parts;
pub mod porch;
pub mod query;
pub mod reply;
pub mod request;
mod rope;
pub mod serve;
pub mod stall;
pub mod tls;
pub mod websocket;
