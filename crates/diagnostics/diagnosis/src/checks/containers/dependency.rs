//! Follows the addresses in a program's errors and settings to the Services behind them.

use netpolicy::plan::Direction;
use serde_json::Value;

use crate::checks::containers::peer_dns;
use crate::checks::network::{connection, policy};
use crate::cluster::log::Failure;
use crate::cluster::object::Object as _;
use crate::cluster::source::{NAMESPACE, POD, SERVICE};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::missing;
use crate::evidence::program::{self, Program, Setting};
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::address::{self, Address, mentions};
use crate::syntax::text;

const MAX_ADDRESSES: usize = 8;

pub fn check(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let mut all =
        Vec::from_iter(program::addresses(&program.settings).into_iter().map(|(it, setting)| (it, Some(setting))));
    all.extend(program.errors.iter().flat_map(|line| address::find(line)).map(|address| (address, None)));
    let logged = |host: &str| program.errors.iter().find(|line| mentions(line, host));
    all.sort_by_key(|(address, _)| (logged(&address.host).is_none(), !address.is_certain, address.port.is_none()));
    let network_error = program.first_error(&[Failure::Network, Failure::DnsLookup]);
    // An error such as "download timed out" can be about any of the addresses.
    let is_named = all.iter().any(|(address, _)| logged(&address.host).is_some() && address.service("").is_some());
    // If a DNS problem already explains the logged error, the error does not show that the destination is broken.
    let own = &cx.findings[program.symptom.unwrap_or(cx.findings.len())..];
    let lacks_dns = own
        .iter()
        .any(|it| it.certainty == Certainty::Certain && matches!(it.cause, Cause::DNSBlocked | Cause::DNSFailure));
    let mut seen = Vec::new();
    for (address, setting) in &all {
        let error = logged(&address.host).or(network_error.filter(|line| !is_named && could_refer_to(line, address)));
        let is_speculative = error.is_none() && cx.is_scan() && setting.is_some_and(Setting::is_file);
        if seen.contains(&&address.host) || is_speculative {
            continue;
        }
        if seen.len() == MAX_ADDRESSES {
            return cx.unchecked("all addresses in a container's settings", &format!("the limit is {MAX_ADDRESSES}"));
        }
        seen.push(&address.host);
        let first = cx.findings.len();
        check_address(cx, program, address, error.is_some() && !lacks_dns);
        let origin = setting.map_or("its log", |setting| &setting.origin);
        for problem in &mut cx.findings[first..] {
            // The client's error is not quoted for a setting that is probably intended.
            let error = error.filter(|_| problem.certainty > Certainty::Advice);
            problem
                .fact(format!("Pod {} uses {address}, according to {origin}", program.pod.name()))
                .facts(error.map(|line| format!("It logged: {line}")));
        }
    }
}

/// Returns whether an error could be about an address. An error about a loopback address must contain it.
fn could_refer_to(error: &str, address: &Address) -> bool {
    address.is_certain && (!address.is_loopback() || error.contains("127.0.0.1") || error.contains("::1"))
}

fn check_address(cx: &mut Investigation<'_>, program: &Program<'_>, address: &Address, has_failed: bool) {
    let (pod, host) = (program.pod, address.host.as_str());
    let is_unreachable = has_failed && program.first_error(&[Failure::Network, Failure::DnsLookup]).is_some();
    if let Some(alias) = pod.items("/spec/hostAliases").find(|alias| alias.items("/hostnames").any(|name| name == host))
    {
        if is_unreachable {
            cx.suspect(
                Certainty::Latent,
                Cause::Misconfigured,
                &format!("hostAliases maps {host} to {}", alias.text("/ip")),
            )
            .fix("Correct or remove the alias, which takes precedence over DNS.");
        }
        return;
    }
    let certainty = if has_failed { Certainty::Certain } else { Certainty::Latent };
    match resolve(cx, pod, address) {
        Target::Service(service) => {
            cx.cap_certainty(certainty, |cx| {
                connection::check_service(cx, pod, &service, address.port);
                peer_dns::check(cx, pod, &service, host);
            });
        }
        Target::Missing(namespace, name) if name != pod.name() => {
            let certainty = match (address.is_certain, missing::hint(cx, SERVICE, namespace, name).is_some()) {
                // Text such as `errno:111` also has the form of an address.
                (false, false) if is_unreachable && matches!(address.port, Some(80 | 443 | 1024..)) => {
                    Certainty::Symptom
                }
                (true, _) | (_, true) if is_unreachable => Certainty::Certain,
                (true, true) => certainty,
                (true, false) if has_failed => certainty,
                (false, false) => return,
                _ => program.certainty(Certainty::Advice),
            };
            cx.cap_certainty(certainty, |cx| {
                missing::report(cx, Cause::MissingService, SERVICE, namespace, name).fix(&format!(
                    "Create the Service, or correct the address. In another namespace, it is {name}.NAMESPACE."
                ));
            });
        }
        Target::External if is_unreachable && address.is_loopback() => check_loopback(cx, pod, address),
        Target::External if is_unreachable && address.port != Some(53) => check_external(cx, pod, address),
        _ => {}
    }
}

enum Target<'a> {
    Service(Value),
    /// The namespace and name of a Service that does not exist.
    Missing(&'a str, &'a str),
    External,
    Unknown,
}

fn resolve<'a>(cx: &mut Investigation<'_>, pod: &'a Value, address: &'a Address) -> Target<'a> {
    let Some((namespace, name)) = address.service(pod.namespace()) else {
        if address.is_loopback() || address.host.parse::<std::net::IpAddr>().is_err() {
            return Target::External;
        }
        let services = cx.select(SERVICE.within(pod.namespace()), &|it| it.text("/spec/clusterIP") == address.host);
        return services.map_or(Target::Unknown, |mut found| found.pop().map_or(Target::External, Target::Service));
    };
    // Two labels can be SERVICE.NAMESPACE, POD.SERVICE or a public domain.
    let is_ambiguous = address.host.split('.').count() == 2;
    if is_ambiguous && matches!(namespace, "com" | "org" | "net" | "io") {
        return Target::External;
    }
    match cx.get(SERVICE, namespace, name) {
        Lookup::Found(service) => Target::Service(service),
        Lookup::Missing if !is_ambiguous || cx.get(NAMESPACE, "", namespace).found().is_some() => {
            Target::Missing(namespace, name)
        }
        _ if is_ambiguous => match cx.get(SERVICE, pod.namespace(), namespace) {
            Lookup::Found(service) => Target::Service(service),
            Lookup::Missing if cx.get(POD, pod.namespace(), name).found().is_some() => {
                Target::Missing(pod.namespace(), namespace)
            }
            _ => Target::External,
        },
        _ => Target::Unknown,
    }
}

fn check_loopback(cx: &mut Investigation<'_>, pod: &Value, address: &Address) {
    let Some(port) = address.port.filter(|port| *port != 53 && !pod.flag("/spec/hostNetwork")) else { return };
    let has_port = |service: &Value| service.items("/spec/ports").any(|it| it["port"] == port);
    let services = cx.select(SERVICE.within(pod.namespace()), &has_port).unwrap_or_default();
    cx.suspect(Certainty::Latent, Cause::Misconfigured, &format!("{address} is the pod itself, where nothing answers"))
        .facts(services.iter().map(|service| format!("Service {} has that port", service.name())))
        .fix("Use a Service's name to reach another pod, or correct the port.");
}

fn check_external(cx: &mut Investigation<'_>, pod: &Value, address: &Address) {
    let policies = policy::isolating_policies(cx, pod, Direction::Egress).unwrap_or_default();
    let rules = policies.iter().flat_map(|policy| policy.items("/spec/egress"));
    let open = Vec::from_iter(
        rules.filter(|rule| address.port.is_none_or(|port| policy::allows_port(rule, port, "TCP", None))),
    );
    if policies.is_empty() || open.iter().any(|rule| !rule.has("/to/0")) {
        return;
    }
    let names = text::list(policies.iter().map(|policy| policy.name()));
    let certainty = if open.is_empty() { Certainty::Certain } else { Certainty::Latent };
    cx.suspect(certainty, Cause::NetworkPolicy, &format!("NetworkPolicy {names} blocks egress to {address}"))
        .blame(policy::blamed_policies(&policies))
        .fix("Add an egress rule for this port, with an ipBlock that contains the address.")
        .next(Reference::to(&policies[0]).kubectl("describe"));
}
