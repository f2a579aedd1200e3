//! The daemons of a host, in the order in which they start, and their flags and files. Pure.
//!
//! The flags come from [`host_setup::daemon_flags`]. This module supplies its inputs, and applies the user's settings.

#[cfg(test)]
mod golden;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::ensure;
use host_setup::daemon_flags::{self, Flags, Kind, STORE_CLIENT_FILES, Store};
use host_setup::security;
use serde_json::{Value, json};

use crate::config::{self, Arg, External, Host, PodnetMode};
use crate::paths::{self, AUDIT_LOG, CURRENT, ENCRYPTION, PKI, STORE, SYSTEMD_RESOLV_CONF};

pub struct Daemon {
    /// The name of its unit and of its program.
    pub name: &'static str,
    runs_on: fn(&Host) -> bool,
    /// The port that it listens on. The API server's comes from the host's configuration.
    port: u16,
    /// kubeadm's flags, and the user's `extraArgs`.
    flags: fn(&Host) -> (Flags, &[Arg]),
}

pub const CERTS_UNIT: &str = "kube-certs";
pub const CERTS_PORT: u16 = 10245;
pub const VIRTUAL_IP: &str = "kube-virtual-ip";
pub const VIRTUAL_IP_PORT: u16 = 10246;
pub const LOAD_BALANCER: &str = "kube-load-balancer";

const ALL: [Daemon; 12] = [
    Daemon { name: "kube-store", runs_on: Host::has_store, port: 2379, flags: store_flags },
    Daemon { name: "kube-apiserver", runs_on: |host| host.is_control_plane, port: 0, flags: apiserver_flags },
    Daemon { name: CERTS_UNIT, runs_on: |_| true, port: CERTS_PORT, flags: |_| (Flags::default(), &[]) },
    Daemon {
        name: VIRTUAL_IP,
        runs_on: |host| host.is_control_plane && host.virtual_ip().is_some(),
        port: VIRTUAL_IP_PORT,
        flags: |_| (Flags::default(), &[]),
    },
    Daemon {
        name: "kube-controller-manager",
        runs_on: |host| host.is_control_plane,
        port: 10257,
        flags: controller_manager_flags,
    },
    Daemon { name: "kube-scheduler", runs_on: |host| host.is_control_plane, port: 10259, flags: scheduler_flags },
    Daemon { name: "kubelet", runs_on: |_| true, port: 10250, flags: kubelet_flags },
    Daemon { name: "kube-proxy", runs_on: |host| !host.cluster.proxy.is_off(), port: 10256, flags: proxy_flags },
    Daemon { name: "kube-podnet", runs_on: |host| !host.cluster.podnet.is_off(), port: 10244, flags: podnet_flags },
    Daemon { name: LOAD_BALANCER, runs_on: Host::has_load_balancer_unit, port: 10244, flags: load_balancer_flags },
    Daemon {
        name: "kube-dns",
        runs_on: |host| host.is_control_plane && !host.cluster.dns.is_off(),
        port: 53,
        flags: dns_flags,
    },
    Daemon {
        name: "kube-metrics",
        runs_on: |host| host.is_control_plane && !host.cluster.metrics.is_off(),
        port: 4443,
        flags: metrics_flags,
    },
];

pub fn of(host: &Host) -> impl Iterator<Item = &'static Daemon> {
    ALL.iter().filter(move |daemon| (daemon.runs_on)(host))
}

pub fn names(host: &Host) -> Vec<&'static str> {
    of(host).map(|daemon| daemon.name).collect()
}

pub fn all() -> Vec<&'static str> {
    ALL.iter().map(|daemon| daemon.name).collect()
}

impl Daemon {
    pub fn program(&self) -> &'static str {
        match self.name {
            CERTS_UNIT | VIRTUAL_IP => "kubeadm",
            LOAD_BALANCER => "kube-podnet",
            name => name,
        }
    }

    pub fn port(&self, host: &Host) -> u16 {
        if self.port == 0 { host.address().port() } else { self.port }
    }

    /// Returns the user's flags.
    pub fn extra_args<'a>(&self, host: &'a Host) -> &'a [Arg] {
        (self.flags)(host).1
    }

    /// The file of a release that has the checksums of the files that [`Self::extra_args`] name.
    pub fn checksum_file(&self) -> String {
        format!("{}.sha256", self.name)
    }

    /// Returns the names of the files of a release that affect the daemon.
    pub fn inputs(&self) -> Vec<String> {
        let configuration =
            if self.program() == "kubeadm" { "host.json".to_owned() } else { format!("{}.yaml", self.name) };
        vec![format!("{}.env", self.name), configuration, self.checksum_file()]
    }

    /// The unit's `EnvironmentFile`.
    fn environment(&self, host: &Host) -> anyhow::Result<String> {
        let added: &[Arg] = match self.name {
            "kube-store" => &host.cluster.etcd.local.extra_envs,
            "kube-apiserver" => &host.cluster.api_server.extra_envs,
            "kube-controller-manager" => &host.cluster.controller_manager.extra_envs,
            "kube-scheduler" => &host.cluster.scheduler.extra_envs,
            _ => &[],
        };
        let mut text = String::new();
        for Arg { name, value } in added {
            let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            ensure!(
                is_name && !value.contains('\''),
                "{}: invalid extraEnvs entry {name:?}: the name may contain only letters, digits and underscores, and \
                 the value must not contain single quotes",
                self.name
            );
            text += &format!("{name}='{value}'\n");
        }
        Ok(format!("{text}KUBEADM_ARGS='{}'\n", self.args(host)?.join(" ")))
    }

    /// Returns the daemon's arguments. An entry of `extraArgs` replaces kubeadm's flag of the same name.
    pub fn args(&self, host: &Host) -> anyhow::Result<Vec<String>> {
        let (ours, added) = (self.flags)(host);
        let ours = ours.without(|name| added.iter().any(|arg| arg.name == name));
        let ours = ours.args().map(|arg| arg.to_string_lossy().into_owned());
        // The version comes first, where `version-move` replaces it.
        let version = host.kubernetes_versions.argument(self.name).into_iter();
        let all: Vec<String> = version.chain(ours).chain(added.iter().map(flag)).collect();
        for arg in &all {
            let is_plain = !arg.contains(|c: char| c.is_whitespace() || "\"'\\".contains(c));
            ensure!(is_plain, "{}: argument {arg:?} must not contain whitespace, quotes or backslashes", self.name);
        }
        Ok(all)
    }
}

/// Upstream also accepts booleans as Python spells them, such as `True`.
fn flag(Arg { name, value }: &Arg) -> String {
    format!("--{name}={}", if value == "True" || value == "False" { value.to_lowercase() } else { value.clone() })
}

/// Returns the user's settings that can depend on the Kubernetes version.
pub fn version_sensitive_settings(host: &Host) -> version_move::DaemonSettings {
    let added =
        |name: &str| of(host).filter(|it| it.name == name).flat_map(|it| it.extra_args(host)).map(flag).collect();
    version_move::DaemonSettings::new(added, host.kubelet.clone())
}

/// Returns the files of a release, apart from its programs.
pub fn release_files(host: &Host) -> anyhow::Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::from([
        ("host.json".to_owned(), format!("{:#}\n", json!(host))),
        ("kubelet.yaml".to_owned(), format!("{:#}\n", kubelet_configuration(host))),
    ]);
    if host.is_control_plane {
        all.extend(security::POLICIES.map(|(name, text)| (name.to_owned(), text.to_owned())));
    }
    if !host.proxy.is_null() {
        all.insert("kube-proxy.yaml".into(), format!("{:#}\n", host.proxy));
    }
    for daemon in of(host) {
        all.insert(format!("{}.env", daemon.name), daemon.environment(host)?);
    }
    Ok(all)
}

fn common_flags(host: &Host) -> daemon_flags::Cluster {
    let networking = &host.cluster.networking;
    let has_ipv6 = networking.service_subnet.families().contains(&true);
    let kind = Kind::Kubeadm {
        wildcard: if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() },
        monitoring: host.cluster.has_monitoring(),
        certificate_validity: host.certificate_validity(),
    };
    let (pods, services) = (networking.pod_subnet.to_string(), networking.service_subnet.to_string());
    daemon_flags::Cluster::new(kind, config::dirs(), host.address().ip(), &networking.dns_domain, &pods, &services)
        .with_address_pool(host.cluster.address_pool().map(|arg| arg.value.clone()))
}

pub fn peer_url(host: &Host) -> String {
    format!("https://{}", host.address_with_port(2380))
}

fn store_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).store(host.name(), STORE.as_ref(), [2379, 2380, 2381]), &host.cluster.etcd.local.extra_args)
}

/// Returns the API server's store and client files, before `extraArgs` apply.
pub fn store_connection(host: &Host) -> External {
    host.cluster.etcd.external.clone().unwrap_or_else(|| {
        let [ca_file, cert_file, key_file] = STORE_CLIENT_FILES.map(|file| format!("{PKI}/{file}"));
        External { endpoints: vec!["https://127.0.0.1:2379".to_owned()], ca_file, cert_file, key_file }
    })
}

fn apiserver_flags(host: &Host) -> (Flags, &[Arg]) {
    let External { endpoints, ca_file, cert_file, key_file } = &store_connection(host);
    let store = match host.cluster.etcd.external {
        Some(_) => Store::External { endpoints, files: [ca_file, cert_file, key_file] },
        None => Store::Own(endpoints),
    };
    let security = security::Settings {
        encryption_config: ENCRYPTION.into(),
        policy_dir: CURRENT.into(),
        audit_log: AUDIT_LOG.into(),
        has_anonymous_flag: host.api_flag("anonymous-auth").is_some(),
    };
    (common_flags(host).apiserver(host.address().port(), store, Some(&security)), &host.cluster.api_server.extra_args)
}

fn controller_manager_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).controller_manager(), &host.cluster.controller_manager.extra_args)
}

fn scheduler_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).scheduler(), &host.cluster.scheduler.extra_args)
}

fn kubelet_flags(host: &Host) -> (Flags, &[Arg]) {
    let addresses = Vec::from_iter(host.addresses().map(|own| own.to_string())).join(",");
    let flags = common_flags(host).kubelet(host.name(), &addresses, format!("{CURRENT}/kubelet.yaml").as_ref());
    (flags, &host.local.node_registration.kubelet_extra_args)
}

/// Returns the kubelet's configuration file: kubeadm's defaults, overridden by the user's document.
pub fn kubelet_configuration(host: &Host) -> Value {
    let (node, address, dns) = (&host.local.node_registration, host.address().ip(), host.service_address(10));
    let taint =
        host.is_control_plane.then(|| json!({"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}));
    let mut all =
        common_flags(host).kubelet_configuration(&node.name, address, dns, &node.cri_socket, &paths::etc("manifests"));
    all["registerWithTaints"] = node.taints.clone().unwrap_or_else(|| Vec::from_iter(taint)).into();
    if host.has_resolved {
        all["resolvConf"] = SYSTEMD_RESOLV_CONF.into();
    }
    merge(&mut all, &host.kubelet);
    // kube-certs rotates the certificates.
    for field in ["rotateCertificates", "serverTLSBootstrap"] {
        all.as_object_mut().and_then(|fields| fields.remove(field));
    }
    crate::config::shutdown::with_defaults(all)
}

/// Upstream prints an empty string for fields that kubeadm is to fill in.
fn merge(ours: &mut Value, given: &Value) {
    match (ours, given) {
        (Value::Object(ours), Value::Object(given)) => {
            for (field, value) in given {
                let is_unset = value.is_null() || (value == "" && field == "containerRuntimeEndpoint");
                if !is_unset {
                    merge(ours.entry(field).or_insert(Value::Null), value);
                }
            }
        }
        (ours, given) => *ours = given.clone(),
    }
}

/// Flags override kube-proxy's configuration file, so kubeadm omits those for which the user's file has a value.
fn proxy_flags(host: &Host) -> (Flags, &[Arg]) {
    let field = |name: &str| host.proxy[name].as_str().unwrap_or_default();
    let flags = common_flags(host).proxy(host.name(), host.address().ip()).without(|flag| match flag {
        "cluster-cidr" => !field("clusterCIDR").is_empty(),
        "healthz-bind-address" => !field("healthzBindAddress").is_empty(),
        // Installers write upstream's default into the file, which is no reason to ignore `monitoring`.
        "metrics-bind-address" => !matches!(field("metricsBindAddress"), "" | "127.0.0.1:10249"),
        _ => false,
    });
    (flags.with_each("config", (!host.proxy.is_null()).then(|| format!("{CURRENT}/kube-proxy.yaml"))), &[])
}

fn podnet_flags(host: &Host) -> (Flags, &[Arg]) {
    let mode = match host.cluster.podnet.mode {
        None | Some(PodnetMode::Direct) => None,
        Some(PodnetMode::Vxlan) => Some("vxlan"),
        Some(PodnetMode::Wireguard) => Some("wireguard"),
    };
    (common_flags(host).podnet(host.name(), host.address().ip(), mode), &[])
}

fn load_balancer_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).load_balancer(host.name(), host.address().ip()), &[])
}

fn dns_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).dns(), &host.cluster.dns.extra_args)
}

fn metrics_flags(host: &Host) -> (Flags, &[Arg]) {
    (common_flags(host).metrics(), &[])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    #[test]
    fn extra_args_replace_our_flags_and_contain_no_whitespace() {
        let with = |name: &str, value: &str| {
            let mut host = host(true);
            host.cluster.api_server.extra_args.push(Arg { name: name.into(), value: value.into() });
            release_files(&host).map(|all| all["kube-apiserver.env"].clone())
        };
        let env = with("audit-log-path", "-").expect("flags");
        assert!(
            env.ends_with(" --audit-log-path=-'\n")
                && !env.contains("audit.log")
                && env.contains("authentication-config")
        );
        let has_file = |name| with(name, "x").expect("flags").contains("authentication-config");
        assert!(has_file("oidc-client-id") && !has_file("anonymous-auth"));
        assert!(with("a", "b --c").is_err() && with("a", "'").is_err());
    }

    #[test]
    fn a_move_writes_the_files_that_a_new_release_would_have() -> anyhow::Result<()> {
        let (mut host, dir) = (host(true), tempfile::tempdir()?);
        release_files(&host)?.iter().try_for_each(|(name, text)| std::fs::write(dir.path().join(name), text))?;
        for (api_server, others, flags) in [("1.37", "1.36", 1), ("1.37", "1.37", 5), ("1.36", "1.36", 0)] {
            host.kubernetes_versions = serde_json::from_value(json!({"apiServer": api_server, "others": others}))?;
            version_move::write_versions(dir.path(), host.kubernetes_versions)?;
            let all = release_files(&host)?;
            assert_eq!(all.values().filter(|text| text.contains("--emulated-version=1.37")).count(), flags);
            for (name, text) in all {
                assert_eq!(std::fs::read_to_string(dir.path().join(name))?, text);
            }
        }
        Ok(())
    }

    #[test]
    fn only_monitoring_opens_the_metrics_ports() {
        let mut host = host(true);
        for is_on in [false, true] {
            host.cluster.monitoring = Some(is_on);
            let all = release_files(&host).expect("flags");
            for (unit, flag) in [
                ("kube-store", "=http://127.0.0.1:2381,http://192.0.2.1:2381"),
                ("kube-controller-manager", "--bind-address=0.0.0.0"),
                ("kube-scheduler", "--bind-address=0.0.0.0"),
                ("kube-proxy", "--metrics-bind-address=192.0.2.1:10249"),
            ] {
                assert_eq!(all[&format!("{unit}.env")].contains(flag), is_on, "{unit}");
            }
        }
    }

    #[test]
    fn an_address_pool_is_announced_under_any_cni_plugin() {
        let mut host = host(false);
        let announcers = |host: &Host| {
            let all = release_files(host).expect("flags").into_iter();
            Vec::from_iter(all.filter(|(_, text)| text.contains("--load-balancer-addresses=")).map(|(name, _)| name))
        };
        host.cluster.podnet.disabled = Some(true);
        assert!(!names(&host).contains(&LOAD_BALANCER));
        let pool = Arg { name: "load-balancer-addresses".into(), value: "192.0.2.128/28".into() };
        host.cluster.controller_manager.extra_args.push(pool);
        assert_eq!(announcers(&host), ["kube-load-balancer.env"]);
        host.cluster.podnet.disabled = None;
        assert_eq!(announcers(&host), ["kube-podnet.env"]);
    }

    #[test]
    fn an_earlier_release_is_not_expected_to_run_the_load_balancer() -> anyhow::Result<()> {
        let (mut host, dir) = (host(false), tempfile::tempdir()?);
        host.cluster.podnet.disabled = Some(true);
        let pool = Arg { name: "load-balancer-addresses".into(), value: "192.0.2.128/28".into() };
        host.cluster.controller_manager.extra_args.push(pool);
        release_files(&host)?.iter().try_for_each(|(name, text)| std::fs::write(dir.path().join(name), text))?;
        assert_eq!(Host::of_release(dir.path())?, Some(host));
        std::fs::remove_file(dir.path().join("kube-load-balancer.env"))?;
        assert!(Host::of_release(dir.path())?.is_some_and(|old| !names(&old).contains(&LOAD_BALANCER)));
        Ok(())
    }

    #[test]
    fn every_daemon_has_its_unit() {
        for daemon in &ALL {
            let unit =
                host_setup::files::text(format!("../../../deploy/systemd/{}.service", daemon.name)).expect("a unit");
            let start = format!("ExecStart={CURRENT}/{} ", daemon.program());
            assert!(unit.contains(&start) && unit.contains(&format!("{CURRENT}/{}.env", daemon.name)), "{unit}");
        }
    }

    #[test]
    fn partial_kubelet_authentication_settings_keep_the_other_defaults() {
        let mut host = host(false);
        host.kubelet["authentication"] = json!({"webhook": {"cacheTTL": "1m"}});
        assert!(kubelet_configuration(&host)["authentication"]["x509"]["clientCAFile"].is_string());
    }

    #[test]
    fn a_field_without_a_value_keeps_our_default() {
        let mut given = host(false);
        given.kubelet["clusterDNS"] = Value::Null;
        assert_eq!(kubelet_configuration(&given), kubelet_configuration(&host(false)));
    }

    #[test]
    fn the_kubelet_requests_no_certificate_itself() {
        let mut given = host(true);
        given.kubelet["serverTLSBootstrap"] = true.into();
        assert_eq!(kubelet_configuration(&given), kubelet_configuration(&host(true)));
    }

    #[test]
    fn the_podnet_mode_changes_only_when_a_file_sets_it() {
        let mut host = host(false);
        for (podnet, is_vxlan) in [("{}", false), ("{mode: vxlan}", true), ("{}", true), ("{mode: direct}", false)] {
            let text = format!("{{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, podnet: {podnet}}}");
            host.load_config_text(&text, crate::config::ConfigCommand::Init).expect("valid");
            let files = release_files(&host).expect("valid");
            assert_eq!(files["kube-podnet.env"].contains("--mode=vxlan"), is_vxlan, "{podnet}");
        }
    }

    #[test]
    fn a_setting_changes_the_inputs_of_only_its_daemon_and_of_kube_certs() -> anyhow::Result<()> {
        let (before, mut changed) = (release_files(&host(true))?, [host(true), host(true), host(true)]);
        changed[0].cluster.scheduler.extra_args.push(Arg { name: "v".into(), value: "4".into() });
        changed[1].kubelet["maxPods"] = 77.into();
        changed[2].proxy = json!({"mode": "nftables"});
        for (host, expected) in changed.iter().zip(["kube-scheduler", "kubelet", "kube-proxy"]) {
            let after = release_files(host)?;
            let differs = |daemon: &&Daemon| daemon.inputs().iter().any(|name| before.get(name) != after.get(name));
            assert_eq!(Vec::from_iter(of(host).filter(differs).map(|daemon| daemon.name)), [CERTS_UNIT, expected]);
        }
        Ok(())
    }
}
