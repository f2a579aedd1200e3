//! End-to-end checks: starts a `pause` pod on each node, sends traffic from the one on this host, and deletes them.

mod creation;
mod interrupt;
mod network;
mod pod;
mod report;
mod streams;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::meta;
use host_setup::rest::Api;
use host_setup::system::in_parallel;
use jiff::Timestamp;
use serde_json::Value;

use self::creation::Rejection;
use self::network::Sandbox;
use self::pod::{LABEL, State};
use self::report::Report;
use super::dns;
use super::finding::Finding;
use super::runner::Check;
use crate::runtime;

/// The time that is reserved, after the pods have started, for the traffic checks and for deleting the pods.
const TRAFFIC_TIMEOUT: Duration = Duration::from_millis(3500);
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(2500);
/// The time limit of a request that only explains a failure.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest timeout of a webhook.
const MAX_CREATE_SECONDS: u64 = 30;
/// With less time than this, a pod that has not started proves nothing.
const MIN_START_TIME: Duration = Duration::from_secs(5);

/// Where the probe pods run, and what they should reach.
#[derive(Clone, Debug)]
pub struct Settings {
    pub namespace: String,
    /// This host's node.
    pub node: String,
    /// This host's CRI endpoint.
    pub cri_socket: String,
    pub dns_domain: String,
    /// The cluster IP of the Service `kubernetes`.
    pub api_service: IpAddr,
    /// Whether the built-in DNS is enabled. If not, the cluster may have no DNS on purpose.
    pub has_built_in_dns: bool,
}

/// Returns the checks `PodCreate`, `PodStart`, `PodStreams`, `PodDNS`, `PodService` and `PodNetwork`, which end within `limit` from
/// now. They are skipped with the error of `connect`.
pub fn checks(
    settings: Settings,
    limit: Duration,
    connect: impl FnOnce() -> anyhow::Result<Api> + Send + 'static,
) -> Vec<Check> {
    let end = Instant::now() + limit;
    let shared = Arc::new(LazyLock::new(move || {
        let run = |api| ProbeRun { api, settings, id: format!("{:08x}", rand::random::<u32>()), end }.run_checks();
        connect().and_then(run).unwrap_or_else(|error| Report::skipped(&format!("{error:#}")))
    }));
    let check = |name, part: fn(Report) -> Vec<Finding>, fix| {
        let shared = shared.clone();
        Check::new(name, fix, move || part(Report::clone(&shared)))
    };
    vec![
        check(
            "PodCreate",
            |report| report.create,
            "fix the Store checks first; for a webhook, `coxswain why -A` shows the state of its pods",
        ),
        check(
            "PodStart",
            |report| report.start,
            "on that node, run `kubeadm doctor` and check `journalctl -u kubelet`; on slow hosts, raise --timeout",
        ),
        check(
            "PodStreams",
            |report| report.streams,
            "check the logs of the kubelet and the container runtime; Docker needs the log driver json-file",
        ),
        check(
            "PodDNS",
            |report| report.dns,
            "check `coxswain why service/kube-dns -n kube-system`, and that no firewall blocks pods (`kubeadm \
             open-firewall` opens ufw and firewalld)",
        ),
        check(
            "PodService",
            |report| report.service,
            "check kube-proxy on this node, and that no firewall blocks pods from the API servers' port",
        ),
        check(
            "PodNetwork",
            |report| report.network,
            "on both nodes, check the CNI plugin, and that no firewall blocks forwarding or its tunnel (`kubeadm \
             open-firewall` opens ufw and firewalld)",
        ),
    ]
}

/// The probe pod of one node.
struct Probe {
    node: String,
    object: Value,
    state: State,
}

impl Probe {
    fn has_network(&self) -> bool {
        matches!(self.state, State::Running | State::SandboxOnly)
    }
}

struct ProbeRun {
    api: Api,
    settings: Settings,
    /// The value of [`LABEL`] on this run's pods.
    id: String,
    end: Instant,
}

impl ProbeRun {
    fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.settings.namespace)
    }

    fn own_pods_url(&self) -> String {
        self.path(&format!("pods?labelSelector={LABEL}%3D{}", self.id))
    }

    /// Returns a client whose requests end at `deadline`.
    fn api_with_deadline(&self, deadline: Instant) -> Api {
        self.api.with_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    fn run_checks(self) -> anyhow::Result<Report> {
        let started_by = self.end - CLEANUP_TIMEOUT - TRAFFIC_TIMEOUT;
        let image = runtime::sandbox_image(&self.settings.cri_socket)?;
        let nodes = self.api_with_deadline(started_by).list("/api/v1/nodes").context("cannot list nodes")?;
        let chosen = pod::choose_nodes(&nodes, &self.settings.node);
        ensure!(!chosen.is_empty(), "no node is Ready");
        ensure!(Instant::now() + MIN_START_TIME < started_by, "too little time was left: raise --timeout");

        let _signals = interrupt::defer_exit()?;
        let create_seconds = (started_by.duration_since(Instant::now()).as_secs() / 3).clamp(4, MAX_CREATE_SECONDS);
        let (mut probes, mut rejections) = (Vec::new(), Vec::new());
        for result in in_parallel(chosen, |node| self.create_pod(node, &image, create_seconds)) {
            match result {
                Ok(probe) => probes.push(probe),
                Err(rejection) if !rejections.contains(&rejection) => rejections.push(rejection),
                Err(_) => {}
            }
        }
        let waited = self.wait(&mut probes, started_by - LOOKUP_TIMEOUT);
        let states = Vec::from_iter(probes.iter().map(|probe| (probe.node.as_str(), &probe.state)));
        let mut report = match waited {
            _ if probes.is_empty() => Report::skipped("no probe pod was created"),
            Ok(()) => std::thread::scope(|scope| {
                let streams = scope.spawn(|| self.check_streams(&probes));
                let report = self.send_traffic(&probes, report::startup_findings(&states, nodes.len()));
                Report { streams: Vec::from_iter(streams.join()), ..report }
            }),
            Err(error) => Report::skipped(&format!("cannot read the probe pods: {error:#}")),
        };
        report.start.extend(self.clean_up(!probes.is_empty()));
        let explain = |one: &Rejection| one.finding(&self.settings.namespace, create_seconds, || self.webhooks());
        report.create = match &rejections[..] {
            [] => vec![Finding::ok(format!("the API server creates pods in {}", self.settings.namespace))],
            some => some.iter().map(explain).collect(),
        };
        Ok(report)
    }

    /// The API server abandons the request before the client does, so that no pod appears after the cleanup.
    fn create_pod(&self, node: &Value, image: &str, seconds: u64) -> Result<Probe, Rejection> {
        let manifest = pod::manifest(&self.id, node, image, self.end.duration_since(Instant::now()).as_secs());
        let api = self.api.with_timeout(Duration::from_secs(seconds) + LOOKUP_TIMEOUT);
        let created = api.post(&self.path(&format!("pods?timeout={seconds}s")), &manifest);
        let object = created.map_err(|error| Rejection::of(&format!("{error:#}")))?;
        Ok(Probe { node: meta::name(node).to_owned(), state: pod::state(&object), object })
    }

    fn webhooks(&self) -> Vec<Value> {
        let api = self.api_with_deadline((self.end - LOOKUP_TIMEOUT).min(Instant::now() + TRAFFIC_TIMEOUT));
        let list = |kind| api.list(&format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations"));
        in_parallel(["mutating", "validating"], list).into_iter().flatten().flatten().collect()
    }

    /// Updates the probes until all have a final state, or the time is up. Then Events explain those that have none.
    fn wait(&self, probes: &mut [Probe], deadline: Instant) -> anyhow::Result<()> {
        let is_starting = |probe: &Probe| matches!(probe.state, State::Starting(_));
        while probes.iter().any(is_starting) && Instant::now() < deadline {
            ensure!(!interrupt::is_exit_requested(), "interrupted");
            std::thread::sleep(POLL_INTERVAL);
            let listed = self.api_with_deadline(deadline + TRAFFIC_TIMEOUT).list(&self.own_pods_url())?;
            for probe in probes.iter_mut().filter(|probe| is_starting(probe)) {
                match listed.iter().find(|pod| meta::name(pod) == meta::name(&probe.object)) {
                    Some(pod) => (probe.state, probe.object) = (pod::state(pod), pod.clone()),
                    None => probe.state = State::NotRun("something deleted the pod".to_owned()),
                }
            }
        }
        if probes.iter().any(is_starting) {
            let events = self.try_list(&self.path("events?fieldSelector=type%3DWarning")).unwrap_or_default();
            for probe in probes.iter_mut().filter(|probe| is_starting(probe)) {
                if let Some(warning) = pod::latest_warning_event(&probe.object, &events) {
                    probe.state = State::Failed(warning);
                }
            }
        }
        Ok(())
    }

    fn try_list(&self, path: &str) -> Option<Vec<Value>> {
        self.api.with_timeout(LOOKUP_TIMEOUT).list(path).ok()
    }

    fn check_streams(&self, probes: &[Probe]) -> Finding {
        let own = probes.iter().find(|probe| probe.node == self.settings.node && probe.state == State::Running);
        let Some(own) = own else { return Finding::skip("no probe pod runs on this node") };
        let timeout = (self.end - CLEANUP_TIMEOUT).saturating_duration_since(Instant::now()).min(TRAFFIC_TIMEOUT * 2);
        streams::check(&self.api, &self.path(&format!("pods/{}", meta::name(&own.object))), timeout)
    }

    fn send_traffic(&self, probes: &[Probe], start: Vec<Finding>) -> Report {
        let Settings { node, namespace, cri_socket, .. } = &self.settings;
        let own = probes.iter().find(|probe| probe.node == *node && probe.has_network());
        let Some((own, address)) = own.and_then(|own| Some((own, pod::addresses(&own.object).next()?))) else {
            return Report::without_traffic(start, "no probe pod runs on this node");
        };
        let deadline = (Instant::now() + TRAFFIC_TIMEOUT * 2).min(self.end - CLEANUP_TIMEOUT);
        let others = Vec::from_iter(probes.iter().filter(|probe| probe.node != *node && probe.has_network()));
        let policies = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/networkpolicies");
        let send = || {
            let policies = self.api_with_deadline(deadline).list(&policies).context("cannot list NetworkPolicies")?;
            let sandbox = Sandbox::find(cri_socket, &own.object, deadline.saturating_duration_since(Instant::now()))?;
            let server = dns::name_server(&sandbox.resolv_conf()?);
            let tests: [&(dyn Fn() -> Result<String, String> + Sync); 3] =
                [&|| self.check_dns(own, server, deadline), &|| self.reach_service(deadline), &|| {
                    reach_pods(node, &others, deadline)
                }];
            let results = sandbox.enter(address, || in_parallel(tests, |test| test()))?;
            anyhow::Ok((policies, server, <[_; 3]>::try_from(results).expect("one result for each test")))
        };
        let (policies, server, [dns, service, network]) = match send() {
            Ok(sent) => sent,
            Err(error) => return Report::without_traffic(start, &format!("cannot use the probe pod: {error:#}")),
        };
        let [egress, ingress] = ["Egress", "Ingress"].map(|kind| pod::isolating_policy(&own.object, &policies, kind));
        let dns = match dns {
            Err(_) if self.lacks_dns(server) => Finding::skip("the built-in DNS is disabled, and nothing replaces it"),
            dns => report::traffic_finding(dns, egress),
        };
        let network = match others[..] {
            [] => Finding::skip("no probe pod runs on another node"),
            _ => report::traffic_finding(network, egress.or(ingress)),
        };
        Report {
            create: Vec::new(),
            start,
            streams: Vec::new(),
            dns: vec![dns],
            service: vec![report::traffic_finding(service, egress)],
            network: vec![network],
        }
    }

    fn check_dns(&self, own: &Probe, server: Option<IpAddr>, deadline: Instant) -> Result<String, String> {
        let Settings { node, dns_domain, api_service, .. } = &self.settings;
        let name = dns::api_name(dns_domain);
        let server = server.ok_or_else(|| format!("a pod on {node} has no name server"))?;
        let attempt = || {
            let mut addresses = pod::addresses(&own.object);
            let from = addresses.find(|own| own.is_ipv6() == server.is_ipv6()).context("no address of that family")?;
            let found = dns::resolve_api(from, (server, 53).into(), dns_domain)?;
            let is_comparable = server.is_ipv6() == api_service.is_ipv6();
            ensure!(!is_comparable || found.contains(api_service), "the answer is {found:?}, not {api_service}");
            Ok(format!("a pod on {node} resolved {name}"))
        };
        network::retry(deadline, attempt)
            .map_err(|error| format!("a pod on {node} cannot resolve {name} at {server}: {error:#}"))
    }

    fn lacks_dns(&self, server: Option<IpAddr>) -> bool {
        let has_no_service = |ip| {
            let services = self.try_list(&format!("/api/v1/services?fieldSelector=spec.clusterIP%3D{ip}"));
            services.is_some_and(|services| services.is_empty())
        };
        !self.settings.has_built_in_dns && server.is_none_or(has_no_service)
    }

    fn reach_service(&self, deadline: Instant) -> Result<String, String> {
        let (node, at) = (&self.settings.node, SocketAddr::new(self.settings.api_service, 443));
        match network::retry(deadline, || network::connect(at)) {
            Ok(()) => Ok(format!("a pod on {node} reached the Service kubernetes")),
            Err(error) => Err(format!("a pod on {node} cannot reach the Service kubernetes at {at}: {error:#}")),
        }
    }

    /// Deletes this run's pods, and those that earlier runs could not. Warns if some of this run's may remain.
    fn clean_up(&self, has_pods: bool) -> Option<Finding> {
        let api = self.api_with_deadline(self.end - LOOKUP_TIMEOUT);
        let delete_leftovers = || {
            let all = api.list(&self.path(&format!("pods?labelSelector={LABEL}")))?;
            let old = all.iter().filter(|pod| pod::is_leftover(pod, Timestamp::now())).take(pod::MAX_NODES);
            let api = self.api_with_deadline(self.end - LOOKUP_TIMEOUT);
            anyhow::Ok(in_parallel(old, |pod| api.delete(&self.path(&format!("pods/{}", meta::name(pod))))))
        };
        let deleted = std::thread::scope(|scope| {
            scope.spawn(delete_leftovers);
            api.delete(&self.own_pods_url())
        });
        let error = deleted.err().filter(|_| has_pods)?;
        let fix =
            format!("kubectl delete pods -n {} -l {LABEL}, or run this command again later", self.settings.namespace);
        Some(Finding::warn(format!("cannot delete the probe pods: {error:#}")).with_fix(fix))
    }
}

/// Tries every address of the other probe pods.
fn reach_pods(own: &str, others: &[&Probe], deadline: Instant) -> Result<String, String> {
    let targets = others.iter().flat_map(|probe| pod::addresses(&probe.object).map(|ip| (probe.node.as_str(), ip)));
    let attempts = in_parallel(targets, |(node, ip)| {
        let error = network::retry(deadline, || network::reach_pod(ip)).err();
        (node, error.map(|error| format!("{}: {error:#}", if ip.is_ipv6() { "IPv6" } else { "IPv4" })))
    });
    report::summarize_cross_node(own, &attempts)
}
