//! The daemons of a host, in the order in which they start, and their flags and files. Pure.

#[cfg(test)]
mod golden;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::ensure;
use serde_json::{Value, json};

use crate::config::{Arg, External, Host};
use crate::node_addresses::PREFERRED_TYPES;
use crate::paths::{CURRENT, ENCRYPTION, ETC, PKI, RESOLVED, STORE};

pub struct Daemon {
    /// Of its unit, and of its program.
    pub name: &'static str,
    runs_on: fn(&Host) -> bool,
    /// Where it listens; the API server's is the host's to choose.
    port: u16,
    /// Lines of `name=value`, and what the administrator adds.
    flags: fn(&Host) -> (String, &[Arg]),
}

pub const KEEPER: &str = "kube-certs";
pub const KEEPER_PORT: u16 = 10245;
pub const VIRTUAL_IP: &str = "kube-virtual-ip";
pub const VIRTUAL_IP_PORT: u16 = 10246;
pub const LOAD_BALANCER: &str = "kube-load-balancer";

const ALL: [Daemon; 12] = [
    Daemon { name: "kube-store", runs_on: Host::has_store, port: 2379, flags: store },
    Daemon { name: "kube-apiserver", runs_on: |host| host.is_control_plane, port: 0, flags: apiserver },
    Daemon { name: KEEPER, runs_on: |_| true, port: KEEPER_PORT, flags: |_| (String::new(), &[]) },
    Daemon {
        name: VIRTUAL_IP,
        runs_on: |host| host.is_control_plane && host.virtual_ip().is_some(),
        port: VIRTUAL_IP_PORT,
        flags: |_| (String::new(), &[]),
    },
    Daemon {
        name: "kube-controller-manager",
        runs_on: |host| host.is_control_plane,
        port: 10257,
        flags: controller_manager,
    },
    Daemon { name: "kube-scheduler", runs_on: |host| host.is_control_plane, port: 10259, flags: scheduler },
    Daemon { name: "kubelet", runs_on: |_| true, port: 10250, flags: kubelet },
    Daemon { name: "kube-proxy", runs_on: |host| !host.cluster.proxy.is_off(), port: 10256, flags: proxy },
    Daemon { name: "kube-podnet", runs_on: |host| !host.cluster.podnet.is_off(), port: 10244, flags: podnet },
    Daemon { name: LOAD_BALANCER, runs_on: Host::has_load_balancer_unit, port: 10244, flags: load_balancer },
    Daemon {
        name: "kube-dns",
        runs_on: |host| host.is_control_plane && !host.cluster.dns.is_off(),
        port: 53,
        flags: dns,
    },
    Daemon {
        name: "kube-metrics",
        runs_on: |host| host.is_control_plane && !host.cluster.metrics.is_off(),
        port: 4443,
        flags: metrics,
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
            KEEPER | VIRTUAL_IP => "kubeadm",
            LOAD_BALANCER => "kube-podnet",
            name => name,
        }
    }

    pub fn port(&self, host: &Host) -> u16 {
        if self.port == 0 { host.address().port() } else { self.port }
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

    /// What is added replaces what is ours of that name.
    pub fn args(&self, host: &Host) -> anyhow::Result<Vec<String>> {
        let (ours, added) = (self.flags)(host);
        let is_kept = |line: &&str| added.iter().all(|arg| line.split('=').next() != Some(&arg.name));
        let ours = ours.lines().map(str::trim).filter(is_kept).map(|line| format!("--{line}"));
        let all: Vec<String> = ours.chain(added.iter().map(flag)).collect();
        for arg in &all {
            let is_plain = !arg.contains(|c: char| c.is_whitespace() || "\"'\\".contains(c));
            ensure!(is_plain, "{}: argument {arg:?} must not contain whitespace, quotes or backslashes", self.name);
        }
        Ok(all)
    }
}

/// Go takes a truth as Python writes it, too.
fn flag(Arg { name, value }: &Arg) -> String {
    format!("--{name}={}", if value == "True" || value == "False" { value.to_lowercase() } else { value.clone() })
}

/// What is in a release beside its programs.
pub fn files(host: &Host) -> anyhow::Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::from([
        ("host.json".to_owned(), format!("{:#}\n", json!(host))),
        ("kubelet.yaml".to_owned(), format!("{:#}\n", kubelet_configuration(host))),
    ]);
    if host.is_control_plane {
        all.insert("audit.yaml".into(), include_str!("../../../../deploy/kubeadm/audit.yaml").into());
        all.insert("authentication.yaml".into(), include_str!("../../../../deploy/kubeadm/authentication.yaml").into());
    }
    if !host.proxy.is_null() {
        all.insert("kube-proxy.yaml".into(), format!("{:#}\n", host.proxy));
    }
    for daemon in of(host) {
        all.insert(format!("{}.env", daemon.name), daemon.environment(host)?);
    }
    Ok(all)
}

/// To listen for all of the cluster's families.
fn anywhere(host: &Host, port: u16) -> SocketAddr {
    let has_ipv6 = host.cluster.networking.service_subnet.families().contains(&true);
    if has_ipv6 { (Ipv6Addr::UNSPECIFIED, port).into() } else { (Ipv4Addr::UNSPECIFIED, port).into() }
}

pub fn peer_url(host: &Host) -> String {
    format!("https://{}", host.at(2380))
}

fn store(host: &Host) -> (String, &[Arg]) {
    let (name, address, peer) = (host.name(), host.at(2379), peer_url(host));
    let scraped = if host.cluster.has_monitoring() { format!(",http://{}", host.at(2381)) } else { String::new() };
    let flags = format!(
        "name={name}
        data-dir={STORE}
        listen-client-urls=https://127.0.0.1:2379,https://{address}
        advertise-client-urls=https://{address}
        listen-peer-urls={peer}
        initial-advertise-peer-urls={peer}
        listen-metrics-urls=http://127.0.0.1:2381{scraped}
        cert-file={PKI}/etcd/server.crt
        key-file={PKI}/etcd/server.key
        trusted-ca-file={PKI}/etcd/ca.crt
        client-cert-auth=true
        peer-cert-file={PKI}/etcd/peer.crt
        peer-key-file={PKI}/etcd/peer.key
        peer-trusted-ca-file={PKI}/etcd/ca.crt
        peer-client-cert-auth=true"
    );
    (flags, &host.cluster.etcd.local.extra_args)
}

/// Returns the API server's store and client files, before `extraArgs` apply.
pub fn api_store(host: &Host) -> External {
    host.cluster.etcd.external.clone().unwrap_or_else(|| External {
        endpoints: vec!["https://127.0.0.1:2379".to_owned()],
        ca_file: format!("{PKI}/etcd/ca.crt"),
        cert_file: format!("{PKI}/apiserver-etcd-client.crt"),
        key_file: format!("{PKI}/apiserver-etcd-client.key"),
    })
}

fn store_client(host: &Host) -> String {
    let store = api_store(host);
    let files: String = store.files().map(|(flag, path)| format!("\n{flag}={path}")).collect();
    format!("etcd-servers={}{files}", store.endpoints.join(","))
}

fn apiserver(host: &Host) -> (String, &[Arg]) {
    let (address, port, networking) = (host.address().ip(), host.address().port(), &host.cluster.networking);
    let (domain, services, added) =
        (&networking.dns_domain, &networking.service_subnet, &host.cluster.api_server.extra_args);
    let store = store_client(host);
    let mut flags = format!(
        "advertise-address={address}
        secure-port={port}
        {store}
        client-ca-file={PKI}/ca.crt
        tls-cert-file={PKI}/apiserver.crt
        tls-private-key-file={PKI}/apiserver.key
        kubelet-certificate-authority={PKI}/ca.crt
        kubelet-client-certificate={PKI}/apiserver-kubelet-client.crt
        kubelet-client-key={PKI}/apiserver-kubelet-client.key
        kubelet-preferred-address-types={PREFERRED_TYPES}
        proxy-client-cert-file={PKI}/front-proxy-client.crt
        proxy-client-key-file={PKI}/front-proxy-client.key
        requestheader-client-ca-file={PKI}/front-proxy-ca.crt
        requestheader-allowed-names=front-proxy-client
        requestheader-username-headers=X-Remote-User
        requestheader-group-headers=X-Remote-Group
        requestheader-extra-headers-prefix=X-Remote-Extra-
        service-account-issuer=https://kubernetes.default.svc.{domain}
        service-account-key-file={PKI}/sa.pub
        service-account-signing-key-file={PKI}/sa.key
        service-cluster-ip-range={services}
        allow-privileged=true
        enable-bootstrap-token-auth=true
        allow-expired-node-renewal=true
        encryption-provider-config={ENCRYPTION}
        encryption-provider-config-automatic-reload=true
        audit-policy-file={CURRENT}/audit.yaml
        audit-log-path=/var/log/kubernetes/audit.log
        audit-log-maxage=30
        audit-log-maxbackup=10
        audit-log-maxsize=100"
    );
    flags += &format!("\nbind-address={}", anywhere(host, port).ip());
    // The API server takes either that flag or the file's part for it.
    if added.iter().all(|arg| arg.name != "anonymous-auth") {
        flags += &format!("\nauthentication-config={CURRENT}/authentication.yaml");
    }
    (flags, added)
}

/// The flags that the scheduler and the controller manager share. Both authenticate requests for metrics.
fn elected(host: &Host, name: &str) -> String {
    let address = if host.cluster.has_monitoring() { anywhere(host, 0).ip() } else { Ipv4Addr::LOCALHOST.into() };
    format!(
        "kubeconfig={ETC}/{name}.conf
        authentication-kubeconfig={ETC}/{name}.conf
        bind-address={address}
        tls-cert-file={PKI}/{name}.crt
        tls-private-key-file={PKI}/{name}.key
        client-ca-file={PKI}/ca.crt
        leader-elect-solo-lease-duration=60s
        leader-elect-identity-file=/var/lib/kube-{name}/leader-identity"
    )
}

fn controller_manager(host: &Host) -> (String, &[Arg]) {
    let (pods, seconds) = (&host.cluster.networking.pod_subnet, host.validity().as_secs());
    let flags = format!(
        "{}
        use-service-account-credentials=true
        controllers=*,bootstrap-signer-controller,token-cleaner-controller
        root-ca-file={PKI}/ca.crt
        service-account-private-key-file={PKI}/sa.key
        cluster-signing-cert-file={PKI}/ca.crt
        cluster-signing-key-file={PKI}/ca.key
        cluster-signing-duration={seconds}s
        allocate-node-cidrs=true
        cluster-cidr={pods}",
        elected(host, "controller-manager")
    );
    (flags, &host.cluster.controller_manager.extra_args)
}

fn scheduler(host: &Host) -> (String, &[Arg]) {
    (elected(host, "scheduler"), &host.cluster.scheduler.extra_args)
}

fn kubelet(host: &Host) -> (String, &[Arg]) {
    let (name, address) = (host.name(), Vec::from_iter(host.addresses().map(|own| own.to_string())).join(","));
    let flags = format!(
        "kubeconfig={ETC}/kubelet.conf\nconfig={CURRENT}/kubelet.yaml\nhostname-override={name}\nnode-ip={address}"
    );
    (flags, &host.local.node_registration.kubelet_extra_args)
}

/// Returns the kubelet's configuration file: kubeadm's defaults, overridden by the user's document.
pub fn kubelet_configuration(host: &Host) -> Value {
    let node = &host.local.node_registration;
    let taint =
        host.is_control_plane.then(|| json!({"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}));
    let mut all = json!({
        "address": anywhere(host, 0).ip(),
        "authentication": {"x509": {"clientCAFile": format!("{PKI}/ca.crt")}, "anonymous": {"enabled": false},
            // Upstream's minutes would outlive an account or a binding. Zero means those.
            "webhook": {"enabled": true, "cacheTTL": "1s"}},
        "authorization": {"mode": "Webhook", "webhook": {"cacheAuthorizedTTL": "1s", "cacheUnauthorizedTTL": "1s"}},
        "tlsCertFile": format!("{PKI}/kubelet.crt"),
        "tlsPrivateKeyFile": format!("{PKI}/kubelet.key"),
        "clusterDNS": [host.service_address(10)],
        "clusterDomain": host.cluster.networking.dns_domain,
        "containerRuntimeEndpoint": node.cri_socket,
        "staticPodPath": format!("{ETC}/manifests"),
        "registerWithTaints": node.taints.clone().unwrap_or_else(|| Vec::from_iter(taint)),
    });
    if host.has_resolved {
        all["resolvConf"] = RESOLVED.into();
    }
    merge(&mut all, &host.kubelet);
    // That is done by kube-certs.
    for field in ["rotateCertificates", "serverTLSBootstrap"] {
        all.as_object_mut().and_then(|fields| fields.remove(field));
    }
    all
}

/// Upstream prints an empty text for what it leaves to kubeadm.
fn merge(ours: &mut Value, given: &Value) {
    match (ours, given) {
        (Value::Object(ours), Value::Object(given)) => {
            for (field, value) in given {
                let is_open = value.is_null() || (value == "" && field == "containerRuntimeEndpoint");
                if !is_open {
                    merge(ours.entry(field).or_insert(Value::Null), value);
                }
            }
        }
        (ours, given) => *ours = given.clone(),
    }
}

fn proxy(host: &Host) -> (String, &[Arg]) {
    let (name, pods) = (host.name(), &host.cluster.networking.pod_subnet);
    let mut flags = format!("kubeconfig={ETC}/kube-proxy.conf\nhostname-override={name}");
    let defaults = [
        ("clusterCIDR", format!("cluster-cidr={pods}")),
        ("healthzBindAddress", format!("healthz-bind-address={}", anywhere(host, 10256))),
    ];
    for (_, flag) in defaults.iter().filter(|(field, _)| host.proxy[field].as_str().is_none_or(str::is_empty)) {
        flags += &format!("\n{flag}");
    }
    // Installers write upstream's default into the file, which is no reason to ignore `monitoring`.
    let is_local = matches!(host.proxy["metricsBindAddress"].as_str(), None | Some("" | "127.0.0.1:10249"));
    if host.cluster.has_monitoring() && is_local {
        flags += &format!("\nmetrics-bind-address={}", host.at(10249));
    }
    if !host.proxy.is_null() {
        flags += &format!("\nconfig={CURRENT}/kube-proxy.yaml");
    }
    (flags, &[])
}

fn podnet(host: &Host) -> (String, &[Arg]) {
    let (name, pods) = (host.name(), &host.cluster.networking.pod_subnet);
    let mut flags = format!(
        "kubeconfig={ETC}/kube-podnet.conf\nnode-kubeconfig={ETC}/kubelet.conf\nnode-name={name}\ncluster-cidr={pods}"
    );
    if host.cluster.podnet.mode == Some(crate::config::PodnetMode::Vxlan) {
        flags += "\nmode=vxlan";
    }
    (flags + &address_pool(host), &[])
}

fn load_balancer(host: &Host) -> (String, &[Arg]) {
    let flags = format!("load-balancer-only\nkubeconfig={ETC}/kube-podnet.conf\nnode-name={}", host.name());
    (flags + &address_pool(host), &[])
}

/// Nodes announce only the addresses of the pool from which the controller manager assigns them.
fn address_pool(host: &Host) -> String {
    host.cluster.address_pool().map(|arg| format!("\n{}={}", arg.name, arg.value)).collect()
}

fn dns(host: &Host) -> (String, &[Arg]) {
    let (address, domain) = (host.at(53), &host.cluster.networking.dns_domain);
    // Another network plugin need not keep to the Nodes' pod CIDRs.
    let pods = &host.cluster.networking.pod_subnet;
    let flags = format!(
        "kubeconfig={ETC}/kube-dns.conf
        bind-address={address}
        allow-from={pods}
        cluster-domain={domain}
        lameduck-seconds=5
        metrics-bind-address={}",
        anywhere(host, 9153)
    );
    (flags, &host.cluster.dns.extra_args)
}

fn metrics(host: &Host) -> (String, &[Arg]) {
    let flags = format!(
        "kubeconfig={ETC}/kube-metrics.conf
        bind-address={}
        tls-cert-file={PKI}/metrics.crt
        tls-private-key-file={PKI}/metrics.key
        requestheader-client-ca-file={PKI}/front-proxy-ca.crt
        requestheader-allowed-names=front-proxy-client",
        host.address().ip()
    );
    (flags, &[])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::host;

    #[test]
    fn what_is_added_replaces_ours_and_is_one_word() {
        let with = |name: &str, value: &str| {
            let mut host = host(true);
            host.cluster.api_server.extra_args.push(Arg { name: name.into(), value: value.into() });
            files(&host).map(|all| all["kube-apiserver.env"].clone())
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
    fn only_monitoring_opens_the_metrics_ports() {
        let mut host = host(true);
        for is_on in [false, true] {
            host.cluster.monitoring = Some(is_on);
            let all = files(&host).expect("flags");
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
            let all = files(host).expect("flags").into_iter();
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
        files(&host)?.iter().try_for_each(|(name, text)| std::fs::write(dir.path().join(name), text))?;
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
    fn a_part_of_the_kubelets_authentication_leaves_the_rest() {
        let mut host = host(false);
        host.kubelet["authentication"] = json!({"webhook": {"cacheTTL": "1m"}});
        assert!(kubelet_configuration(&host)["authentication"]["x509"]["clientCAFile"].is_string());
    }

    #[test]
    fn a_field_without_a_value_leaves_ours() {
        let mut given = host(false);
        given.kubelet["clusterDNS"] = Value::Null;
        assert_eq!(kubelet_configuration(&given), kubelet_configuration(&host(false)));
    }

    #[test]
    fn the_kubelet_asks_for_no_certificate_itself() {
        let mut given = host(true);
        given.kubelet["serverTLSBootstrap"] = true.into();
        assert_eq!(kubelet_configuration(&given), kubelet_configuration(&host(true)));
    }

    #[test]
    fn the_podnet_mode_changes_only_when_a_file_sets_it() {
        let mut host = host(false);
        for (podnet, is_vxlan) in [("{}", false), ("{mode: vxlan}", true), ("{}", true), ("{mode: direct}", false)] {
            let text = format!("{{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, podnet: {podnet}}}");
            host.overlay_text(&text, crate::config::Purpose::Init).expect("valid");
            let files = files(&host).expect("valid");
            assert_eq!(files["kube-podnet.env"].contains("--mode=vxlan"), is_vxlan, "{podnet}");
        }
    }
}
