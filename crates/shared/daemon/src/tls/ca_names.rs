//! The CA names that a server sends when it requests a client certificate. Clients use them to choose one.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use rustls::DistinguishedName;

/// The number of different lists that one server can send. Renewing a CA under the same name needs no new list.
const MAX_LISTS: usize = 128;
/// Java refuses handshake messages of more than 32 KiB.
const MAX_BYTES: usize = 30 << 10;

/// rustls borrows the names for the lifetime of the verifier, so lists from before a reload are kept.
#[derive(Debug)]
pub(crate) struct CaNames([OnceLock<Vec<DistinguishedName>>; MAX_LISTS]);

impl CaNames {
    pub(crate) fn new() -> Self {
        Self([const { OnceLock::new() }; MAX_LISTS])
    }

    /// Returns the stored copy of `names`. Beyond either limit it returns no names, which allows any certificate.
    pub(crate) fn intern(&self, names: &BTreeSet<&[u8]>) -> &[DistinguishedName] {
        if names.iter().map(|name| name.len() + 2).sum::<usize>() > MAX_BYTES {
            return &[];
        }
        let copy = || names.iter().map(|name| DistinguishedName::from(name.to_vec())).collect();
        let mut lists = self.0.iter().map(|slot| slot.get_or_init(copy).as_slice());
        lists.find(|list| list.iter().map(AsRef::<[u8]>::as_ref).eq(names.iter().copied())).unwrap_or_default()
    }
}
