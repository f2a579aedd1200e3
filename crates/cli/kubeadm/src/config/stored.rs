//! Upgrades the documents in the ConfigMap `kubeadm-config`.

/// Converts the JSON of earlier releases to YAML, at a fixed version: documents are compared for their settings only.
pub fn upgrade(text: &str) -> String {
    host_setup::stored_config::with_version(text, features::Version::default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::{Arg, Cluster};

    #[test]
    fn subnets_are_plain_lines_and_json_is_converted_without_loss() {
        for cidrs in ["10.244.0.0/16", "fd00:244::/56", "10.244.0.0/16,fd00:244::/56", "2001:db8::/56,10.0.0.0/16"] {
            let mut cluster = Cluster::default();
            cluster.networking.pod_subnet = cidrs.parse().expect("networks");
            cluster.api_server.extra_args.push(Arg { name: "v".into(), value: "2".into() });
            let old = format!("{:#}", json!(cluster));
            let new = upgrade(&old);
            assert!(new.contains(&format!("\n  podSubnet: {cidrs}\n")), "{new}");
            assert_eq!(upgrade(&new.replace("v1.36.0", "v1.37.0")), new);
            for text in [old, new] {
                assert_eq!(daemon::config::yaml::<Cluster>(&text).expect("valid"), cluster);
            }
        }
    }
}
