//! Skips the periodic checks of firewall rules while the kernel reports that no rule has changed.
//!
//! nf_tables counts its transactions, including those of `iptables-nft`. Reading that generation costs one netlink
//! request, whereas a check runs several commands.

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netlink_sys::Socket;

use crate::conntrack::NETLINK_NETFILTER;

/// These list the tables of the legacy iptables backend, whose changes are not counted.
const LEGACY_TABLES: [&str; 2] = ["/proc/thread-self/net/ip_tables_names", "/proc/thread-self/net/ip6_tables_names"];

/// The generation at which one check last passed.
#[derive(Debug, Default)]
pub struct LastCheck(Option<u32>);

impl LastCheck {
    /// Returns the result of `is_intact`, or true without running it if it has passed since the last change.
    pub async fn unless_unchanged<E>(&mut self, is_intact: impl Future<Output = Result<bool, E>>) -> Result<bool, E> {
        // It is read first, so that a change during the check leads to another.
        let generation = generation();
        if generation.is_some() && generation == self.0 {
            return Ok(true);
        }
        let is_intact = is_intact.await?;
        self.0 = generation.filter(|_| is_intact);
        Ok(is_intact)
    }
}

/// Returns `None` if rules could change without a new generation.
fn generation() -> Option<u32> {
    if LEGACY_TABLES.iter().any(|file| std::fs::read(file).is_ok_and(|names| !names.is_empty())) {
        return None;
    }
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    let get = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
    let mut request = NetlinkMessage::from(NetfilterMessage::new(header, get));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_NETFILTER).ok()?;
    socket.send(&bytes, 0).ok()?;
    let reply = NetlinkMessage::<NetfilterMessage>::deserialize(&socket.recv_from_full().ok()?.0).ok()?;
    let NetlinkPayload::InnerMessage(NetfilterMessage { inner, .. }) = reply.payload else { return None };
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(current)) = inner else { return None };
    current.attributes.iter().find_map(|attribute| if let GenAttribute::Id(id) = attribute { Some(*id) } else { None })
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use super::*;
    use crate::testing::{command, in_namespace};

    /// Returns whether the check ran.
    async fn runs(last: &mut LastCheck, result: Result<bool, ()>) -> bool {
        let mut has_run = false;
        let check = async {
            has_run = true;
            result
        };
        let _ = last.unless_unchanged(check).await;
        has_run
    }

    #[test]
    fn a_check_runs_until_it_passes_and_again_after_each_change() {
        in_namespace(async || {
            let last = &mut LastCheck::default();
            for change in ["nft add table ip a", "iptables-nft -A INPUT -j ACCEPT", "nft flush ruleset"] {
                command(change);
                assert!(runs(last, Err(())).await && runs(last, Ok(false)).await && runs(last, Ok(true)).await);
                command("nft --check add table ip b");
                assert!(!runs(last, Ok(true)).await, "{change}");
            }
            command("iptables-legacy -A INPUT -j ACCEPT");
            assert!(runs(last, Ok(true)).await && runs(last, Ok(true)).await);
        });
    }
}
