//! The `KIND/NAME` argument.

use std::str::FromStr;

use crate::transport::Error;

/// An object whose type has not been resolved yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The argument of [`crate::discovery::resolve`].
    pub resource: String,
    pub name: String,
}

impl FromStr for Target {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.split_once('/') {
            Some((resource, name)) if !resource.is_empty() && is_path_segment(name) => {
                Ok(Self { resource: resource.to_owned(), name: name.to_owned() })
            }
            _ => Err(Error::Invalid(format!(
                "expected KIND/NAME or KIND NAME, such as deployment/web, but got {text:?}"
            ))),
        }
    }
}

pub(crate) fn is_path_segment(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '%'])
}

pub(crate) fn valid_namespace(name: &str) -> Result<&str, Error> {
    if is_path_segment(name) { Ok(name) } else { Err(Error::Invalid(format!("invalid namespace {name:?}"))) }
}
