//! Upgrades the settings that earlier releases stored: in the ConfigMap `kubeadm-config`, `host.json` and backups.

use host_setup::migrate_settings;

use super::Host;

impl Host {
    /// Replaces the values that only earlier releases accepted. Call it wherever stored settings are read.
    #[must_use]
    pub fn migrated(mut self) -> Self {
        let cluster = &mut self.cluster;
        migrate_settings::migrate_duration(&mut cluster.certificate_validity_period);
        cluster.ca_certificate_validity_period.iter_mut().for_each(migrate_settings::migrate_duration);
        for (daemon, args) in [
            ("kube-apiserver", &mut cluster.api_server.extra_args),
            ("kube-scheduler", &mut cluster.scheduler.extra_args),
            ("kubelet", &mut self.local.node_registration.kubelet_extra_args),
        ] {
            args.iter_mut().for_each(|arg| migrate_settings::migrate_flag(daemon, &arg.name, &mut arg.value));
        }
        self.kubelet.as_object_mut().into_iter().for_each(migrate_settings::migrate_kubelet_config);
        self.proxy.as_object_mut().into_iter().for_each(migrate_settings::migrate_proxy_config);
        self
    }
}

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
