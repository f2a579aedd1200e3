//! The protobuf message of a cached object, made when the first client asks for it. It is kept as long as all that are kept
//! are few: a list of everything must not make the cache grow by half.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use bytes::Bytes;

/// Of all objects together.
const KEPT_AT_MOST: usize = 32 << 20;
static KEPT: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Default)]
pub struct Message {
    kept: OnceLock<Bytes>,
    /// Of the message, once it was made: what stands before a list tells how long all of it is.
    length: AtomicU32,
}

impl Message {
    pub fn get(&self, make: impl FnOnce() -> Vec<u8>) -> Bytes {
        if let Some(kept) = self.kept.get() {
            return kept.clone();
        }
        let made = Bytes::from(make().into_boxed_slice());
        self.length.store(u32::try_from(made.len()).unwrap_or_default(), Ordering::Relaxed);
        let room = KEPT.fetch_add(made.len(), Ordering::Relaxed) + made.len() <= KEPT_AT_MOST;
        if !room || self.kept.set(made.clone()).is_err() {
            KEPT.fetch_sub(made.len(), Ordering::Relaxed);
        }
        made
    }

    pub fn length(&self, make: impl FnOnce() -> Vec<u8>) -> usize {
        match self.length.load(Ordering::Relaxed) {
            0 => self.get(make).len(),
            length => length as usize,
        }
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        KEPT.fetch_sub(self.kept.get().map_or(0, Bytes::len), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_are_kept_and_all_are_measured() {
        // Other tests keep some, too.
        let large = || vec![7; KEPT_AT_MOST / 3 * 2];
        let messages: [Message; 2] = Default::default();
        let first = messages.each_ref().map(|message| message.get(large).as_ptr());
        assert_eq!(messages[0].get(large).as_ptr(), first[0]);
        assert!(messages[1].kept.get().is_none());
        assert_eq!(messages[1].length(|| unreachable!("it was measured")), large().len());
        drop(messages);
        let later = Message::default();
        assert_eq!(later.get(large).as_ptr(), later.get(large).as_ptr(), "what has gone makes room");
    }
}
