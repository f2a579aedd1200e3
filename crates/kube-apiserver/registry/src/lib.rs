//! One strategy per kind: its defaults, its validation, and the fields that an update may change.
//!
//! This crate is pure: a strategy reads only its arguments, and the API server calls its steps in a fixed order. The
//! crate also evaluates the namespace policies that admission plugins enforce: [`limits`], [`quota`] and
//! [`pod_security`].

pub mod amounts;
mod decode;
pub mod defaults;
mod gated;
pub mod kinds;
pub mod limits;
mod overwrite;
pub mod pod_amounts;
pub mod pod_level_resources;
pub mod pod_security;
pub mod quota;
mod selinux_policy;
pub mod strategy;
pub mod validation;
mod versioned;
mod warnings;

pub use decode::metadata_without_managed_fields;
pub use kinds::{Row, TABLE, strategy_for};
pub use strategy::{Changed, Checked, Context, Decoded, Draft, Erased, Flags, Strategy, check_size};
