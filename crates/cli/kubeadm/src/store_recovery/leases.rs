//! Makes an empty store take the place of a lost Lease store.
//!
//! The new store gets the lost one's ID, so the main store needs no change and existing backups stay restorable.

use anyhow::{Context as _, bail, ensure};
use apiserver_storage::store::lease_location::{self, Marker};
use etcd_client::{Client, Compare, CompareOp, GetOptions, Txn, TxnOp};
use host_setup::store_client::{self, TlsFiles, blocking};

/// An empty store at the URLs of the lost one.
pub struct ReplacementStore {
    client: Client,
    prefix: String,
    marker: Marker,
}

impl ReplacementStore {
    /// Returns `None` if the store at `urls` already serves the Leases. `in_main` is the main store's marker, and
    /// `prefix` the API server's, such as `/registry`.
    pub fn open(
        urls: &[String],
        tls: TlsFiles<'_>,
        prefix: &str,
        in_main: Option<Marker>,
    ) -> anyhow::Result<Option<Self>> {
        let mut client = store_client::first_with_quorum(urls, |url| store_client::connect(url, tls))
            .context("the Lease store does not answer: start it or, if its data is lost, an empty one at its URLs")?;
        let found = store_client::value(&mut client, &lease_location::key(prefix))?;
        let mut is_empty = true;
        // The prefix `leases` also covers the marker, and the claim of an unfinished move.
        for start in ["leases", "namespaces/"] {
            let options = GetOptions::new().with_prefix().with_count_only();
            is_empty &= blocking(client.get(format!("{prefix}/{start}"), Some(options)))?.count() == 0;
        }
        let marker = marker_to_write(in_main, found.as_deref().and_then(Marker::parse), is_empty)?;
        Ok(marker.map(|marker| Self { client, prefix: prefix.to_owned(), marker }))
    }

    /// Lets API servers write Leases to the store, provided that it is still empty.
    pub fn activate(mut self) -> anyhow::Result<()> {
        let is_empty = Compare::mod_revision(format!("{}/leases", self.prefix), CompareOp::Equal, 0).with_prefix();
        let put = TxnOp::put(lease_location::key(&self.prefix), self.marker.to_string(), None);
        let response = blocking(self.client.txn(Txn::new().when([is_empty]).and_then([put])))?;
        ensure!(response.succeeded(), "the Lease store is no longer empty: run this command again");
        Ok(())
    }
}

fn marker_to_write(in_main: Option<Marker>, found: Option<Marker>, is_empty: bool) -> anyhow::Result<Option<Marker>> {
    let Some(Marker::Moved(id)) = in_main else {
        bail!("the Leases are in the main store: remove the override, or run `kubeadm move-leases`");
    };
    let active = Some(Marker::Active(id));
    if found == active {
        return Ok(None);
    }
    ensure!(
        is_empty,
        "the Lease store is not empty: correct --etcd-servers-overrides, or finish an interrupted `kubeadm move-leases`"
    );
    Ok(active)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_store_replaces_the_lost_one() {
        let parse = |text: &str| Marker::parse(text.as_bytes());
        for (in_main, found, is_empty, expected) in [
            ("moved a", "", true, Some(parse("active a"))),
            ("moved a", "active a", false, Some(None)),
            ("moved a", "", false, None),
            ("moved a", "active b", false, None),
            ("moved a", "moved a", false, None),
            ("active a", "", true, None),
            ("", "", true, None),
        ] {
            assert_eq!(marker_to_write(parse(in_main), parse(found), is_empty).ok(), expected, "{in_main}, {found}");
        }
    }
}
