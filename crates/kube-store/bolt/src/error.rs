//! Errors in reading a file.

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("not a bbolt database file")]
    NotBolt,
    #[error("database page {page} is corrupt")]
    Damaged { page: u64 },
}
