//! DefaultBinder: a placeholder, so that profiles can enable it. The `scheduler` crate's binder of the same name sends
//! the Binding.

use crate::framework::Plugin;

pub const NAME: &str = "DefaultBinder";

pub struct DefaultBinder;

impl Plugin for DefaultBinder {}
