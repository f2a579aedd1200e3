//! DefaultBinder: only a name here. The `scheduler` crate's binder of that name sends the Binding.

use crate::framework::Plugin;

pub const NAME: &str = "DefaultBinder";

pub struct DefaultBinder;

impl Plugin for DefaultBinder {}
