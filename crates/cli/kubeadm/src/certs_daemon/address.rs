//! Notices when the host loses its node address.

use host_setup::system::systemctl;

use crate::address_change::{self, AddressRecord, Request};
use crate::config::Host;
use crate::daemons::CERTS_UNIT;
use crate::paths;

/// Returns whether the host has its addresses. If it can follow new ones, restarts this unit, whose `ExecStartPre`
/// changes the files that this process may not write.
fn check(host: &Host) -> anyhow::Result<bool> {
    let (moves, _) =
        address_change::plan_address_change(host, Request::Automatic(AddressRecord::load(paths::ADDRESSES)?.as_ref()))?;
    if !moves.is_empty() {
        tracing::info!(%moves, "restarting to change the node address");
        systemctl("restart --no-block", &[CERTS_UNIT])?;
    }
    Ok(moves.is_empty())
}

/// Starts a thread that follows the host's addresses, or passes the reason why it cannot to `report` until that succeeds.
pub fn watch(host: Host, report: fn(&Host, &str) -> bool) {
    std::thread::spawn(move || {
        let mut reported = String::new();
        let Err(error) = address_change::watch(|| {
            let checked = check(&host);
            let message = checked.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
            if message != reported && (message.is_empty() || report(&host, &message)) {
                reported = message;
            }
            checked.unwrap_or(false)
        });
        tracing::warn!(error = format!("{error:#}"), "failed to watch the host's addresses");
    });
}
