//! The key of a namespaced object.

/// The namespace and the name of an object.
pub type Key = (Box<str>, Box<str>);
