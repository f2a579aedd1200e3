//! Errors, and the source files that they refer to.

use std::path::PathBuf;

/// A failure to generate, check or write the tables.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory could not be read.
    #[error("failed to read {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    /// A table could not be written.
    #[error("failed to write {}", .0.display())]
    Write(PathBuf, #[source] std::io::Error),
    /// An input file is malformed or contradicts another one.
    #[error("{}:{line}: {message}", path.display())]
    Invalid {
        /// The input file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem.
        message: String,
    },
    /// The existing tables differ from the generated ones. Holds the differing rows.
    #[error("tables are out of date (- existing, + generated):\n{0}")]
    OutOfDate(String),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The text of a file, with LF line endings and no byte order mark.
pub(crate) struct Source {
    pub path: PathBuf,
    pub text: String,
}

impl Source {
    pub fn new(path: impl Into<PathBuf>, bytes: &[u8]) -> Result<Self> {
        let path = path.into();
        let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
        match text.split('\n').position(|line| is_invalid && line.contains(char::REPLACEMENT_CHARACTER)) {
            None => Ok(Self { path, text: text.replace("\r\n", "\n") }),
            Some(index) => Err(Error::Invalid { path, line: index + 1, message: "invalid UTF-8".into() }),
        }
    }

    pub fn at(&self, line: usize) -> Location {
        Location { path: self.path.clone(), line }
    }
}

/// A line of an input file.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    path: PathBuf,
    line: usize,
}

impl Location {
    pub fn error(&self, message: impl Into<String>) -> Error {
        Error::Invalid { path: self.path.clone(), line: self.line, message: message.into() }
    }
}
