//! Tells a value that cannot be read at all from one that cannot be read right now.

use super::retry::with_retries;
use super::{Error, Store, StoredValue, to_stored_value};

/// The result of reading one key.
pub(crate) enum Readability {
    Absent,
    /// The value in plain JSON, which has not been parsed yet.
    Readable(StoredValue),
    /// The value at this revision cannot be decrypted or decoded.
    Corrupt(u64),
    /// A KMS plugin is unavailable for this reason, so the value may be intact.
    Unknown(String),
}

impl Store {
    pub(crate) async fn readability(&self, key: &str) -> Result<Readability, Error> {
        let mut answer = with_retries(Error::Read, |_| self.range(key, None)).await?;
        let Some(raw) = answer.take_kvs().pop().map(to_stored_value) else { return Ok(Readability::Absent) };
        let mut opened = raw.clone();
        match self.decode(std::slice::from_mut(&mut opened)).await {
            Ok(()) => Ok(Readability::Readable(opened)),
            Err(Error::Decode { .. }) => Ok(Readability::Corrupt(raw.revision)),
            Err(Error::Open { .. }) => {
                let confirmed = Box::pin(self.encryption.confirm_undecryptable(&raw)).await;
                Ok(confirmed.map_or_else(Readability::Unknown, |()| Readability::Corrupt(raw.revision)))
            }
            Err(error) => Err(error),
        }
    }
}
