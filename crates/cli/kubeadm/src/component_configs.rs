//! Validates the kubelet's and kube-proxy's configuration with the code that those daemons load it with.

use anyhow::{Context as _, anyhow};
use clap::{CommandFactory as _, Parser as _};
use kubelet_config::flags::Flags;
use kubelet_config::settings::Settings;

use crate::config::Host;
use crate::daemons;

/// Fails if either daemon would not start. Returns the fields that the kubelet would ignore.
pub fn check(host: &Host) -> anyhow::Result<Vec<String>> {
    if !host.proxy.is_null() && !host.cluster.proxy.is_off() {
        proxy::config::Config::check(&host.proxy).context("invalid KubeProxyConfiguration")?;
    }
    Settings::check(&daemons::kubelet_configuration(host), &kubelet_flags(host)?)
        .context("invalid KubeletConfiguration")
}

fn kubelet_flags(host: &Host) -> anyhow::Result<Flags> {
    let kubelet = daemons::of(host).find(|daemon| daemon.name == "kubelet").context("the host has no kubelet")?;
    let words = std::iter::once(kubelet.name.to_owned()).chain(kubelet.args(host)?).map(Into::into).collect();
    Flags::try_parse_from(daemon::empty_flags::remove_invalid(&Flags::command(), words)).map_err(|error| {
        let text = error.to_string();
        anyhow!("invalid kubeletExtraArgs: {}", text.trim_start_matches("error: ").lines().next().unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::{Arg, ConfigCommand};

    fn kubespray() -> Host {
        let mut host = crate::config::tests::host(true);
        host.load_config_file(Some("../../../tests/e2e/src/hosts/kubespray.yaml".as_ref()), ConfigCommand::Init)
            .expect("valid");
        host
    }

    #[test]
    fn kubesprays_settings_are_valid() {
        let host = kubespray();
        host.validate().and_then(|()| check(&host)).expect("valid");
        assert_eq!(host.cert_dir().to_str(), Some("/etc/kubernetes/ssl"));
    }

    #[test]
    fn errors_name_the_document_and_the_field() {
        for (kind, field, value) in [
            ("Kubelet", "maxPods", json!("lots")),
            ("Kubelet", "maxPod", json!(1)),
            ("Kubelet", "containerLogMaxFiles", json!(1)),
            ("Kubelet", "apiVersion", json!("v1")),
            ("KubeProxy", "clusterCIDR", json!("all")),
            ("KubeProxy", "conntrack", json!({"min": "few"})),
            ("KubeProxy", "mod", json!("ipvs")),
        ] {
            let mut host = kubespray();
            let document = if kind == "Kubelet" { &mut host.kubelet } else { &mut host.proxy };
            document[field] = value;
            let error = format!("{:#}", check(&host).expect_err(field));
            assert!(error.contains(kind) && error.contains(field), "{error}");
        }
    }

    #[test]
    fn kubelet_flags_override_the_document() {
        let mut host = kubespray();
        host.kubelet["containerLogMaxFiles"] = 1.into();
        let flag = Arg { name: "container-log-max-files".into(), value: "2".into() };
        host.local.node_registration.kubelet_extra_args.push(flag);
        check(&host).expect("valid");
    }
}
