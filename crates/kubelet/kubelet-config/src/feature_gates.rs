//! Feature gates that the kubelet cannot switch. They are ignored with a warning, unless that would weaken security.

use daemon::gates::Gates;

use crate::fields::KubeletConfiguration;

/// Moves the unsupported feature gates to `ignored`. Fails if ignoring one of them would weaken security.
pub fn remove_unsupported(config: &mut KubeletConfiguration, ignored: &mut Vec<String>) -> anyhow::Result<()> {
    for (name, enabled) in config.feature_gates.clone() {
        let Err(reason) = Gates::parse_kubernetes_gates(&format!("{name}={enabled}"), &[]) else { continue };
        if let Some(remedy) = security_remedy(&name, config).filter(|_| !enabled) {
            anyhow::bail!("featureGates: {reason}; ignoring the gate would weaken security: {remedy}");
        }
        ignored.push(format!("featureGates[{name}] ({reason})"));
        config.feature_gates.remove(&name);
    }
    Ok(())
}

/// If disabling this gate would restrict access to the node, returns what to do instead.
fn security_remedy(gate: &str, config: &KubeletConfiguration) -> Option<&'static str> {
    match gate.to_lowercase().as_str() {
        "containercheckpoint" | "allbeta" if config.enable_debugging_handlers => {
            Some("remove it, and restrict nodes/checkpoint with RBAC")
        }
        "nodelogquery" if config.enable_system_log_query => Some("set enableSystemLogQuery to false"),
        "nodeswap" if config.limits_swap() => Some("set memorySwap.swapBehavior to NoSwap"),
        "procmounttype" | "usernamespacessupport" => Some("remove it, and reject such pods with an admission policy"),
        _ => None,
    }
}
