//! Errors in reading a file.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read the file")]
    Read(#[from] io::Error),
    #[error("unsupported file format")]
    Unsupported,
    #[error("the last commit was not a two-phase commit")]
    NotTwoPhase,
    #[error("a page is corrupt")]
    Corrupt,
}
