//! The released way to build a server from a [`Config`], as an adapter to [`Settings`].
//!
//! `Config` has no fields for the endpoint reconciler, the etcd overrides or the beta resources. Released callers pass
//! them as text in `Config::flags`, which only this module parses.

use std::collections::BTreeMap;
use std::path::PathBuf;

use apiserver_rest::bootstrap::control_plane::EndpointReconciler;
use clap::ValueEnum as _;
use daemon::CancellationToken;

use crate::config::{Config, Flags, Options, Settings};
use crate::endpoint_reconciler::{self, Type};
use crate::etcd_overrides::EtcdOverrides;
use crate::runtime_config;
use crate::server::Server;

impl Flags {
    /// Validates the flags and returns the configuration.
    #[deprecated(note = "use `CommandLine::validate`, which returns `Settings`")]
    pub fn validate(self) -> anyhow::Result<Config> {
        let reconciler = reconciler(&self.texts);
        self.into_config(reconciler)
    }
}

impl Server {
    /// Builds a server with the default options.
    #[deprecated(note = "use `Server::new` with the result of `CommandLine::validate`")]
    pub async fn build(config: Config, leaving: CancellationToken) -> anyhow::Result<Self> {
        Box::pin(Self::new(from_config(config, Options::default())?, leaving)).await
    }

    /// Builds a server with the given options.
    #[deprecated(note = "use `Server::new` with the result of `CommandLine::validate`")]
    pub async fn build_with(config: Config, options: Options, leaving: CancellationToken) -> anyhow::Result<Self> {
        Box::pin(Self::new(from_config(config, options)?, leaving)).await
    }
}

pub(super) fn from_config(config: Config, options: Options) -> anyhow::Result<Settings> {
    let texts = &config.flags;
    let file = |flag: &str| texts.get(flag).filter(|path| !path.is_empty()).map(PathBuf::from);
    let overrides = texts.get("etcd-servers-overrides").and_then(|text| text.strip_prefix('[')?.strip_suffix(']'));
    let identity = file("etcd-certfile").zip(file("etcd-keyfile"));
    let versions = texts.get("runtime-config").map_or("", |text| text.trim_matches(['[', ']']));
    let text = |flag: &str| texts.get(flag).map_or("", String::as_str);
    let gates = crate::config::feature_gates(text("feature-gates")).map_err(anyhow::Error::msg)?;
    let features = gates.features(daemon::emulation::parse(text("emulated-version")).map_err(anyhow::Error::msg)?);
    Ok(Settings {
        features,
        endpoint_reconciler: reconciler(texts),
        etcd_overrides: EtcdOverrides::new(overrides.unwrap_or_default(), file("etcd-cafile"), identity)?,
        beta_resources: runtime_config::beta_resources(versions.split(','), features),
        disabled_resources: runtime_config::disabled_resources(versions.split(',')),
        config,
        options,
    })
}

fn reconciler(texts: &BTreeMap<String, String>) -> EndpointReconciler {
    let given = texts.get("endpoint-reconciler-type").and_then(|text| Type::from_str(text, false).ok());
    let flags = endpoint_reconciler::Flags {
        endpoint_reconciler_type: given.unwrap_or(Type::Lease),
        apiserver_count: texts.get("apiserver-count").map_or("1", String::as_str).to_owned(),
    };
    flags.selected()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use super::*;
    use crate::config::CommandLine;

    const REQUIRED: &str = "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.0.0.1 \
        --client-ca-file=/dev/null --tls-cert-file=/dev/null --tls-private-key-file=/dev/null \
        --service-account-issuer=x --service-account-key-file=/dev/null --service-account-signing-key-file=/dev/null";

    fn line(extra: &str) -> CommandLine {
        CommandLine::read(REQUIRED.split_whitespace().chain(extra.split_whitespace()))
    }

    fn summary(settings: &Settings) -> (EndpointReconciler, &EtcdOverrides, usize) {
        (settings.endpoint_reconciler, &settings.etcd_overrides, settings.beta_resources.len())
    }

    #[test]
    #[expect(deprecated)]
    fn a_config_carries_the_same_settings_as_the_command_line() {
        for extra in [
            "",
            "--endpoint-reconciler-type=none --runtime-config=api/beta=false,resource.k8s.io/v1beta2",
            "--endpoint-reconciler-type=master-count --apiserver-count=many",
            "--etcd-servers-overrides=/events#a:1 --etcd-servers-overrides=coordination.k8s.io/leases#http://b",
            "--etcd-servers-overrides=/events#a:1 --etcd-cafile=ca --etcd-certfile=cert --etcd-keyfile=key",
        ] {
            let typed = line(extra).validate().expect("valid flags");
            let config = line(extra).flags.validate().expect("valid flags");
            assert_eq!(config.flags, typed.config.flags, "{extra}");
            let adapted = from_config(config, Options::default()).expect("valid texts");
            assert_eq!(summary(&adapted), summary(&typed), "{extra}");
        }
    }

    #[test]
    fn entries_that_a_caller_puts_in_a_config_take_effect() {
        let defaults = line("").validate().expect("valid flags");
        let adapt = |entries: &[(&str, &str)]| {
            let flags = entries.iter().map(|(flag, text)| (flag.to_string(), text.to_string())).collect();
            from_config(Config { flags, ..defaults.config.clone() }, Options::default()).expect("valid texts")
        };
        assert_eq!(summary(&adapt(&[])), summary(&defaults));
        let given = adapt(&[
            ("endpoint-reconciler-type", "master-count"),
            ("apiserver-count", "3"),
            ("etcd-servers-overrides", "[/events#a:1]"),
            ("etcd-cafile", "ca"),
            ("runtime-config", "[resource.k8s.io/v1beta2=true]"),
        ]);
        let count = EndpointReconciler::MasterCount(NonZeroUsize::new(3).expect("positive"));
        let overrides = EtcdOverrides::new("/events#https://a:1", Some("ca".into()), None).expect("valid");
        assert_eq!(summary(&given), (count, &overrides, 4));
    }
}
