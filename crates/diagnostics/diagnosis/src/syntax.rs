//! Parsing and formatting of names, addresses and text.

pub mod address;
pub mod destination;
pub mod text;
pub(crate) mod typos;
