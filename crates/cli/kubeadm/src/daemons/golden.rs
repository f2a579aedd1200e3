//! Compares the daemons' files with `testdata/daemons.txt`, byte for byte.
//!
//! Any difference, even in the order of flags, changes existing clusters at their next upgrade. If that is intended,
//! run the test with `UPDATE_GOLDEN=1`.

use crate::config::{ConfigCommand, Host, tests::host};

const GOLDEN: &str = "testdata/daemons.txt";
const DUAL_STACK: &str = "networking: {podSubnet: '10.1.0.0/16,fd01::/56', serviceSubnet: '10.2.0.0/16,fd02::/112'}";
const IPV6: &str = "networking: {podSubnet: 'fd01::/56', serviceSubnet: 'fd02::/112', dnsDomain: example.test}";
const EXTERNAL_ETCD: &str =
    "etcd: {external: {endpoints: ['https://e1:2379', 'https://e2:2379'], caFile: /ca, certFile: /crt, keyFile: /key}}";
const ADDRESS_POOL: &str = "controllerManager: {extraArgs: [{name: load-balancer-addresses, value: 192.0.2.128/28}]}";
const EXTRA_ARGS: &str = "certificateValidityPeriod: 24h
virtualIP: 192.0.2.9
apiServer:
  extraArgs: [{name: audit-log-path, value: '-'}, {name: anonymous-auth, value: 'False'}]
  extraEnvs: [{name: RUST_LOG, value: debug}]
controllerManager: {extraArgs: [{name: controllers, value: '*'}]}
scheduler: {extraArgs: [{name: bind-address, value: 192.0.2.1}, {name: v, value: '2'}]}
etcd: {local: {extraArgs: [{name: name, value: b}]}}
dns: {extraArgs: [{name: lameduck-seconds, value: '1'}]}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.0.2.1, bindPort: 443}
nodeRegistration: {name: a, taints: [], kubeletExtraArgs: [{name: node-ip, value: 192.0.2.7}]}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
maxPods: 200
authentication: {webhook: {cacheTTL: 1m}}";

fn configured(is_control_plane: bool, fields: &str) -> Host {
    let mut host = host(is_control_plane);
    let text = format!("apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n{fields}");
    host.load_config_text(&text, ConfigCommand::Init).expect("a valid configuration");
    // The default depends on the machine.
    host.local.node_registration.cri_socket = "unix:///run/cri.sock".into();
    host
}

fn with_proxy(fields: &str) -> Host {
    let header = "apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration";
    configured(false, &format!("monitoring: true\n---\n{header}\n{fields}"))
}

fn hosts() -> Vec<(&'static str, Host)> {
    let mut ipv6 = configured(true, &format!("{IPV6}\nmonitoring: true"));
    ipv6.local.endpoint.advertise_address = "fd00::1".parse().expect("an address");
    vec![
        ("control plane", configured(true, "")),
        ("worker", Host { has_resolved: true, ..configured(false, "") }),
        ("dual stack", Host { second_address: "fd00::1".parse().ok(), ..configured(true, DUAL_STACK) }),
        ("IPv6 with monitoring", ipv6),
        ("monitoring", configured(true, "monitoring: true")),
        ("external etcd", configured(true, EXTERNAL_ETCD)),
        ("external etcd without TLS", configured(true, "etcd: {external: {endpoints: ['http://e1:2379']}}")),
        ("extraArgs", configured(true, EXTRA_ARGS)),
        ("address pool", configured(true, &format!("{ADDRESS_POOL}\npodnet: {{mode: vxlan}}"))),
        ("address pool without podnet", configured(false, &format!("{ADDRESS_POOL}\npodnet: {{disabled: true}}"))),
        ("proxy defaults", with_proxy("clusterCIDR: ''\nmetricsBindAddress: 127.0.0.1:10249")),
        (
            "proxy settings",
            with_proxy("clusterCIDR: 10.9.0.0/16\nhealthzBindAddress: 0.0.0.0:1\nmetricsBindAddress: 0.0.0.0:2"),
        ),
    ]
}

#[test]
fn existing_clusters_keep_their_files() -> anyhow::Result<()> {
    let (mut actual, hosts) = (String::new(), hosts());
    let first = super::release_files(&hosts[0].1)?;
    for (index, (title, host)) in hosts.into_iter().enumerate() {
        let mut files = super::release_files(&host)?;
        files.remove("host.json");
        actual += &format!("=== {title}: {}\n", Vec::from_iter(files.keys().cloned()).join(" "));
        // Later hosts list only the files that differ from the first host's.
        for (name, text) in files.into_iter().filter(|(name, text)| index == 0 || first.get(name) != Some(text)) {
            actual += &format!("--- {name}\n{}", text.replace(" --", " \\\n  --"));
        }
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(GOLDEN, &actual)?;
    }
    let expected = std::fs::read_to_string(GOLDEN)?;
    for (number, (actual, expected)) in (1..).zip(actual.lines().zip(expected.lines())) {
        assert_eq!(actual, expected, "line {number} of {GOLDEN}");
    }
    assert_eq!(actual, expected);
    Ok(())
}
