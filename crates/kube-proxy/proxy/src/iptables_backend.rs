//! Selects the iptables backend. In a container, the plain commands may use a different one than the host's.

use std::sync::OnceLock;

use netfilter::iptables::{Backend, Iptables};
use proxyrules::Family;

/// `nft`, `legacy` or `auto`. If it is unset, kube-proxy runs the plain commands.
const BACKEND_ENV_VAR: &str = "COXSWAIN_IPTABLES_BACKEND";
/// Chains that kubelets create with the host's commands.
const KUBELET_CHAINS: [&str; 3] = [":KUBE-IPTABLES-HINT ", ":KUBE-KUBELET-CANARY ", ":KUBE-KUBELET-FIREWALL "];

static SELECTED: OnceLock<Backend> = OnceLock::new();

/// Selects the backend for the rest of this process.
pub async fn select() -> anyhow::Result<()> {
    let backend = match std::env::var(BACKEND_ENV_VAR).unwrap_or_default().as_str() {
        "" => return Ok(()),
        "nft" => Backend::Nft,
        "legacy" => Backend::Legacy,
        "auto" if !has_kubelet_chains(Backend::Nft).await && has_kubelet_chains(Backend::Legacy).await => {
            Backend::Legacy
        }
        "auto" => Backend::Nft,
        other => anyhow::bail!("{BACKEND_ENV_VAR} must be auto, nft or legacy, not {other:?}"),
    };
    let backend = SELECTED.get_or_init(|| backend);
    tracing::info!(?backend, "selected iptables backend");
    Ok(())
}

/// Returns the commands of the selected backend.
pub fn commands(family: Family) -> Iptables {
    let plain = match family {
        Family::V4 => Iptables::V4,
        Family::V6 => Iptables::V6,
    };
    SELECTED.get().map_or(plain, |backend| plain.with_backend(*backend))
}

async fn has_kubelet_chains(backend: Backend) -> bool {
    for family in [Iptables::V4, Iptables::V6] {
        // The command fails if the kernel lacks the backend or the family.
        let rules = family.with_backend(backend).save().await.unwrap_or_default();
        if rules.lines().any(|line| KUBELET_CHAINS.iter().any(|chain| line.starts_with(chain))) {
            return true;
        }
    }
    false
}
