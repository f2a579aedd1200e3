//! One strategy per kind: what is filled in, what is refused, and what an update may change.
//!
//! Pure. The API server calls these in a fixed order; a strategy never looks at anything but its arguments. Beside them
//! stands what a namespace allows its objects, which admission plugins ask for: [`limits`], [`quota`] and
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
mod ratchet;
mod selinux_policy;
pub mod strategy;
pub mod validation;
mod versioned;
pub mod warnings;

pub use decode::unowned_metadata;
pub use kinds::{Row, TABLE, strategy_for, strategy_with};
pub use strategy::{Changed, Context, Draft, Erased, Strategy, check_size};
