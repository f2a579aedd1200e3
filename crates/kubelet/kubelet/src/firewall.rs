//! The iptables chains of `makeIPTablesUtilChains`.
//!
//! CNI plugins enable `route_localnet` for host ports, which lets neighbours reach the node's loopback services
//! (CVE-2020-8558). The chain that blocks them is separate from `KUBE-FIREWALL`, which kube-proxy may delete.

use std::time::Duration;

use netfilter::{Error, Iptables, LastCheck};

const FIREWALL: &str = "KUBE-KUBELET-FIREWALL";
/// Add-ons look for this empty chain to choose between the legacy and nf_tables backends.
const HINT_CHAIN: &str = "KUBE-IPTABLES-HINT";
const DROP_LOCALNET: &str = "-d 127.0.0.0/8 ! -s 127.0.0.0/8 -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP";
/// A reload of the host's firewall flushes the rules without any notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Creates the chains, unless `INPUT` already jumps to the firewall chain.
pub async fn ensure_chains() -> Result<(), Error> {
    if Iptables::V4.list("filter", "INPUT").await?.contains(FIREWALL) {
        return Ok(());
    }
    let rules = format!(
        "*filter\n:{FIREWALL} - [0:0]\n-A {FIREWALL} {DROP_LOCALNET}\n-I INPUT -j {FIREWALL}\nCOMMIT\n\
         *mangle\n:{HINT_CHAIN} - [0:0]\nCOMMIT\n"
    );
    Iptables::V4.restore(&rules).await
}

/// Keeps the chains in place. Logs only the first of consecutive failures.
pub(crate) async fn run() {
    let (mut is_failing, mut last_check) = (false, LastCheck::default());
    loop {
        let result = last_check.unless_unchanged(async { ensure_chains().await.map(|()| true) }).await;
        if let (Err(error), false) = (&result, is_failing) {
            tracing::warn!(%error, "failed to block outside traffic to 127.0.0.0/8; retrying every minute");
        }
        is_failing = result.is_err();
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
