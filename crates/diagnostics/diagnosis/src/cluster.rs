//! Read access to a cluster's objects.
//!
//! A [`source::Source`] supplies objects as JSON, and [`object::Object`] reads their fields. In a scan, an
//! [`inventory::ScanInventory`] lists each kind once.

pub mod health;
pub mod inventory;
pub mod log;
pub mod object;
pub mod source;
pub mod table;
