//! An ordered list of command-line flags.

use std::ffi::{OsStr, OsString};

/// Flags in the order in which they are passed. A value can be any path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Flags(Vec<(&'static str, Option<OsString>)>);

impl Flags {
    /// Appends `--name=value`.
    pub fn with(self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.with_each(name, [value])
    }

    /// Appends `--name=value` once for each value. With an `Option`, that makes the flag optional.
    pub fn with_each(mut self, name: &'static str, values: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.0.extend(values.into_iter().map(|value| (name, Some(value.as_ref().to_owned()))));
        self
    }

    /// Appends `--name`, without a value.
    pub(crate) fn with_switch(mut self, name: &'static str) -> Self {
        self.0.push((name, None));
        self
    }

    /// Removes the flags whose names match.
    pub fn without(mut self, matches: impl Fn(&str) -> bool) -> Self {
        self.0.retain(|(name, _)| !matches(name));
        self
    }

    /// Returns one command-line argument for each flag.
    pub fn args(&self) -> impl Iterator<Item = OsString> {
        self.0.iter().map(|(name, value)| {
            let mut arg = OsString::from(format!("--{name}"));
            if let Some(value) = value {
                arg.extend([OsStr::new("="), value]);
            }
            arg
        })
    }
}
