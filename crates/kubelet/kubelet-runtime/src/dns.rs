//! A pod's resolver configuration by its dnsPolicy.

use cri::v1::DnsConfig;
use k8s_openapi::api::core::v1::Pod;
use kubelet_config::fields::KubeletConfiguration;

/// The kernel's and glibc's limits, beyond which entries are dropped.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;

fn parse(resolv_conf: &str) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in resolv_conf.split(['\n', '\r']) {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => dns.servers.extend(words.next().map(ToOwned::to_owned)),
            Some("search") => {
                dns.searches = words.map(|w| w.trim_end_matches('.').to_owned()).filter(|w| !w.is_empty()).collect();
            }
            Some("options") => dns.options.extend(words.map(ToOwned::to_owned)),
            _ => {}
        }
    }
    dns
}

fn cluster_config(config: &KubeletConfiguration, namespace: &str, host: DnsConfig) -> DnsConfig {
    let domain = &config.cluster_domain;
    let mut searches = Vec::new();
    if !domain.is_empty() {
        searches.extend([format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()]);
    }
    add_unique(&mut searches, host.searches);
    DnsConfig { servers: config.cluster_dns.clone(), searches, options: vec!["ndots:5".into()] }
}

fn policy(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|s| s.dns_policy.as_deref()).unwrap_or("ClusterFirst")
}

fn uses_cluster_dns(pod: &Pod) -> bool {
    policy(pod) == "ClusterFirstWithHostNet" || (policy(pod) == "ClusterFirst" && !podsync::pod::host_network(pod))
}

/// Returns the warning for a pod that wants cluster DNS but gets the host's, because `clusterDNS` is not set.
pub fn missing_cluster_dns_warning(pod: &Pod, config: &KubeletConfiguration) -> Option<&'static str> {
    let text = "kubelet does not have ClusterDNS IP configured and cannot create Pod using \"ClusterFirst\" policy. \
        Falling back to \"Default\" policy.";
    (uses_cluster_dns(pod) && config.cluster_dns.is_empty()).then_some(text)
}

fn config_for_policy(pod: &Pod, config: &KubeletConfiguration, host: DnsConfig) -> DnsConfig {
    if policy(pod) == "None" {
        DnsConfig::default()
    } else if uses_cluster_dns(pod) && !config.cluster_dns.is_empty() {
        cluster_config(config, podsync::pod::namespace(pod), host)
    } else {
        host
    }
}

fn add_unique(list: &mut Vec<String>, extra: impl IntoIterator<Item = String>) {
    for item in extra {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

/// Returns a pod's DNS configuration, and warnings about dropped entries. `host` is the text of the host's resolv.conf.
pub(crate) fn config(pod: &Pod, config: &KubeletConfiguration, host: &str) -> (DnsConfig, Vec<String>) {
    let mut dns = config_for_policy(pod, config, parse(host));
    if let Some(extra) = pod.spec.as_ref().and_then(|s| s.dns_config.clone()) {
        add_unique(&mut dns.servers, extra.nameservers.unwrap_or_default());
        add_unique(&mut dns.searches, extra.searches.unwrap_or_default());
        for option in extra.options.unwrap_or_default() {
            let Some(name) = option.name else { continue };
            dns.options.retain(|old| old.split(':').next() != Some(name.as_str()));
            dns.options.push(
                option.value.filter(|value| !value.is_empty()).map_or(name.clone(), |value| format!("{name}:{value}")),
            );
        }
    }
    let warnings = truncate_to_limits(&mut dns);
    (dns, warnings)
}

fn truncate_to_limits(DnsConfig { servers, searches, .. }: &mut DnsConfig) -> Vec<String> {
    let (had_servers, had_searches) = (servers.len(), searches.len());
    servers.truncate(MAX_NAMESERVERS);
    searches.truncate(MAX_SEARCHES);
    while searches.join(" ").len() > MAX_SEARCH_BYTES {
        searches.pop();
    }
    let both = [
        ("Nameserver", "nameservers", "nameserver", servers, had_servers),
        ("Search Line", "search paths", "search", searches, had_searches),
    ];
    let truncated = both.into_iter().filter(|(.., left, had)| left.len() < *had);
    Vec::from_iter(truncated.map(|(limit, what, line, left, _)| {
        let left = left.join(" ");
        format!("{limit} limits were exceeded, some {what} have been omitted, the applied {line} line is: {left}")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn policies() {
        let settings = KubeletConfiguration {
            cluster_dns: vec!["10.96.0.10".into()],
            cluster_domain: "cluster.local".into(),
            ..KubeletConfiguration::default()
        };
        let host = "nameserver 1.1.1.1\nsearch lan\noptions edns0\n";
        let check = |mut spec: Value, servers: &[&str], searches: &[&str], options: &[&str]| {
            spec["containers"] = json!([]);
            let meta = json!({"namespace": "ns"});
            let pod: Pod = serde_json::from_value(json!({"metadata": meta, "spec": spec})).expect("a pod");
            let (dns, _) = config(&pod, &settings, host);
            assert_eq!((dns.servers, dns.searches, dns.options), (owned(servers), owned(searches), owned(options)));
        };
        let clustered = ["ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "lan"];
        check(json!({}), &["10.96.0.10"], &clustered, &["ndots:5"]);
        check(json!({"dnsPolicy": "Default"}), &["1.1.1.1"], &["lan"], &["edns0"]);
        check(json!({"hostNetwork": true}), &["1.1.1.1"], &["lan"], &["edns0"]);
        let host_net = json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"});
        check(host_net, &["10.96.0.10"], &clustered, &["ndots:5"]);
        let none = json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["9.9.9.9"],
            "options": [{"name": "ndots", "value": "2"}]}});
        check(none, &["9.9.9.9"], &[], &["ndots:2"]);
    }

    fn owned(list: &[&str]) -> Vec<String> {
        list.iter().map(|s| (*s).to_owned()).collect()
    }

    #[test]
    fn dropped_entries_cause_a_warning() {
        let host = "nameserver a\nnameserver b\nnameserver c\nnameserver d\noptions edns0\noptions rotate\n";
        let (dns, warnings) = config(&Pod::default(), &KubeletConfiguration::default(), host);
        assert_eq!(dns.options, ["edns0", "rotate"]);
        assert!(matches!(&warnings[..], [one] if one.ends_with("nameserver line is: a b c")), "{warnings:?}");
    }

    #[test]
    fn missing_cluster_dns_causes_a_warning() {
        let mut settings = KubeletConfiguration::default();
        assert!(missing_cluster_dns_warning(&Pod::default(), &settings).is_some());
        settings.cluster_dns.push("10.96.0.10".into());
        assert!(missing_cluster_dns_warning(&Pod::default(), &settings).is_none());
    }
}
