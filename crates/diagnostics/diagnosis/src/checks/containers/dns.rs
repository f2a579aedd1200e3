//! Reasons why a program cannot resolve names.

use crate::checks::network::policy::PolicyEvaluator;
use crate::checks::network::{connection, service};
use crate::cluster::log::Failure;
use crate::cluster::object::Object as _;
use crate::cluster::source::SERVICE;
use crate::evidence::investigation::Investigation;
use crate::evidence::program::{self, Program};
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::{address, text};

pub fn check(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let pod = program.pod;
    let configured = program::addresses(&program.settings).into_iter().map(|(address, _)| address);
    let mut names = Vec::from_iter(configured.chain(program.errors.iter().flat_map(|line| address::find(line))));
    names.retain(|it| it.is_certain && !it.is_loopback() && it.host.contains(char::is_alphabetic));
    let lookup_error = program.first_error(&[Failure::DnsLookup]);
    let error = lookup_error.or(program.first_error(&[Failure::Network]).filter(|_| !names.is_empty()));
    let certainty = match error {
        Some(_) => Certainty::Certain,
        None if names.is_empty() => program.certainty(Certainty::Advice),
        None => Certainty::Latent,
    };
    let first = cx.findings.len();
    let servers = Vec::from_iter(pod.items("/spec/dnsConfig/nameservers").map(|server| server.text("")));
    let setting = match pod.text("/spec/dnsPolicy") {
        "None" => Some(format!("dnsPolicy: None with nameservers {}", text::list(&servers))),
        "Default" => Some("dnsPolicy: Default".to_owned()),
        "ClusterFirst" if pod.flag("/spec/hostNetwork") => Some("hostNetwork with dnsPolicy: ClusterFirst".to_owned()),
        _ => None,
    };
    let internal =
        names.iter().find(|it| !it.host.contains('.') || it.host.contains(".svc") || it.host.ends_with(".default"));
    match setting {
        Some(setting) if internal.is_some() || lookup_error.is_some() || (!servers.is_empty() && !cx.is_scan()) => {
            let dns = cx.get(SERVICE, netpolicy::dns::NAMESPACE, "kube-dns").found().unwrap_or_default();
            // Custom nameservers may forward to the cluster DNS, so only a logged lookup error makes this certain.
            let upper_bound = match (lookup_error, internal) {
                (Some(_), Some(_)) => Certainty::Certain,
                _ => Certainty::Latent,
            };
            let uses_cluster_dns = servers.contains(&dns.text("/spec/clusterIP"));
            let effect =
                if uses_cluster_dns { "omits the cluster's search domains" } else { "bypasses the cluster's DNS" };
            if !uses_cluster_dns || (lookup_error.is_some() && !pod.has("/spec/dnsConfig/searches/0")) {
                cx.suspect(
                    certainty.min(upper_bound),
                    Cause::DNSFailure,
                    &format!("The pod sets {setting}, which {effect}"),
                )
                .facts(internal.map(|name| format!("It uses the name {}", name.host)))
                .fix("Set dnsPolicy: ClusterFirst, or ClusterFirstWithHostNet with hostNetwork.");
            }
        }
        Some(_) => {}
        // Nothing shows that the program resolves names.
        None if certainty == Certainty::Advice => {}
        None => {
            cx.cap_certainty(certainty, |cx| {
                connection::check_dns(cx, &mut PolicyEvaluator::default(), &connection::as_running(pod))
            });
            if lookup_error.is_some() && cx.findings.len() == first {
                check_resolver(cx, program);
            }
        }
    }
    for problem in &mut cx.findings[first..] {
        problem.facts(error.map(|line| format!("Pod {} logged: {line}", pod.name())));
    }
}

fn check_resolver(cx: &mut Investigation<'_>, program: &Program<'_>) {
    if let Some(config) = program.pod["spec"].get("dnsConfig") {
        cx.suspect(Certainty::Latent, Cause::DNSFailure, "The pod's dnsConfig changes how names are resolved")
            .fact(format!("dnsConfig: {config}"))
            .fix("Check its ndots, searches and nameservers.");
    }
    let is_dns = |port: &serde_json::Value| port["port"] == 53;
    let servers = cx.select(SERVICE.within(netpolicy::dns::NAMESPACE), &|it| it.items("/spec/ports").any(is_dns));
    match servers.as_deref() {
        Some([]) => {
            cx.suspect(Certainty::Latent, Cause::DNSFailure, "Namespace kube-system has no DNS Service")
                .group_by("cluster")
                .fix("Enable the DNS add-on, or install CoreDNS.");
        }
        Some([server, ..]) => _ = cx.with_object(server, |cx| service::check_backends(cx, server, &[])),
        None => {}
    }
}
