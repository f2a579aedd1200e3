//! Removes kube-proxy's rules from the kernel: all of them for `--cleanup`, or those of the mode that is not in use.

use anyhow::Context;
use proxyrules::{Family, Mode};

use crate::kernel::KernelRules;

/// Removes the rules of every mode and family, and returns the first error.
pub async fn run() -> anyhow::Result<()> {
    crate::iptables_backend::select().await?;
    let mut result = Ok(());
    for mode in Mode::ALL {
        let removed = KernelRules { mode, family: Family::V4 }.remove().await;
        result = result.and(removed.with_context(|| format!("failed to remove {} rules", mode.as_str())));
        // A kernel may lack IPv6; then there is nothing of ours to remove.
        if let Err(error) = (KernelRules { mode, family: Family::V6 }).remove().await {
            tracing::warn!(%error, mode = mode.as_str(), "failed to remove IPv6 proxy rules");
        }
    }
    result
}

/// Removes the rules of the other mode, and returns whether that succeeded. It runs after the first sync, so that
/// Services keep working while a node changes its mode.
pub(crate) async fn other_modes(ours: KernelRules) -> bool {
    let mut is_done = true;
    for mode in Mode::ALL.into_iter().filter(|mode| *mode != ours.mode) {
        if let Err(error) = (KernelRules { mode, ..ours }).remove().await {
            tracing::warn!(%error, mode = mode.as_str(), "failed to clean up leftover rules of the unused proxy mode");
            is_done = false;
        }
    }
    is_done
}
