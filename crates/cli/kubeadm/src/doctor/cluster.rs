//! Checks of the whole cluster that change nothing.

use std::time::{Duration, Instant};

use host_setup::rest::Api;
use host_setup::system::RUNTIME;

use super::finding::{Finding, abbreviate_names};
use super::proxies;
use super::runner::Check;

/// At most this many faults are printed. `coxswain why -A` shows all of them.
const MAX_FAULTS: usize = 8;
/// The part of the time limit that is left for printing.
const PRINTING_TIME: Duration = Duration::from_secs(1);

/// Returns the checks `Cordons`, `Proxies` and `Cluster`, which end within `limit` from now. They are skipped with the
/// error of `connect`. `has_proxies` tells whether every node should have kube-proxy on its usual health port.
pub fn checks(
    limit: Duration,
    has_proxies: bool,
    connect: impl Fn() -> anyhow::Result<Api> + Clone + Send + 'static,
) -> Vec<Check> {
    let deadline = Instant::now() + limit.saturating_sub(PRINTING_TIME);
    let check = |name, fix, run: fn(Api, Instant) -> Vec<Finding>| {
        let (connect, skip) = (connect.clone(), |error: anyhow::Error| vec![Finding::skip(format!("{error:#}"))]);
        Check::new(name, fix, move || connect().map_or_else(skip, |api| run(api, deadline)))
    };
    vec![
        check("Cordons", "after the maintenance, run `kubectl uncordon NODE`", |api, _| vec![cordons(&api)]),
        check(
            "Proxies",
            "run `kubeadm doctor` on that node",
            if has_proxies { |api, _| proxies::check(&api) } else { skip_proxy_check },
        ),
        check("Cluster", "`coxswain why -A` shows the evidence and the steps", |api, deadline| {
            let gateways = host_setup::ingress::gateway_problem(&api).ok().flatten();
            let fail = |problem| Finding::fail(problem).with_fix("apply the newer CRDs; kubeadm never replaces yours");
            find_faults(api, deadline).into_iter().chain(gateways.map(fail)).collect()
        }),
    ]
}

fn skip_proxy_check(_: Api, _: Instant) -> Vec<Finding> {
    vec![Finding::skip("kube-proxy is disabled, or has another health address")]
}

/// Reports the findings of `coxswain why` that lie in the cluster, and not in a workload.
fn find_faults(api: Api, deadline: Instant) -> Vec<Finding> {
    let client = api.into_client();
    let scan = async { tokio::time::timeout_at(deadline.into(), Box::pin(inspect::cluster_faults(&client))).await };
    let faults = match RUNTIME.block_on(scan) {
        Ok(Ok(faults)) if faults.is_empty() => {
            return vec![Finding::ok("no fault in nodes, volumes or the pod network")];
        }
        Ok(Ok(faults)) => faults,
        Ok(Err(error)) => return vec![Finding::skip(format!("cannot read the cluster: {error}"))],
        Err(_) => return vec![Finding::skip("the cluster was not read in time: run `coxswain why -A`")],
    };
    let more = faults.len().saturating_sub(MAX_FAULTS);
    let shown = faults.into_iter().take(MAX_FAULTS).map(|fault| {
        let finding = Finding::fail(format!("{}: {} ({})", fault.object, fault.summary, fault.check));
        fault.fix.into_iter().fold(finding, Finding::with_fix)
    });
    shown.chain((more > 0).then(|| Finding::fail(format!("{more} more")))).collect()
}

/// Warns of cordoned nodes. They are usually intended, but explain why pods stay Pending.
fn cordons(api: &Api) -> Finding {
    match api.list("/api/v1/nodes?fieldSelector=spec.unschedulable%3Dtrue") {
        Ok(nodes) if nodes.is_empty() => Finding::ok("no node is cordoned"),
        Ok(nodes) => {
            let all = Vec::from_iter(nodes.iter().filter_map(|node| node["metadata"]["name"].as_str()));
            Finding::warn(format!("no new pods are scheduled on cordoned nodes: {}", abbreviate_names(&all)))
        }
        Err(error) => Finding::skip(format!("cannot list nodes: {error:#}")),
    }
}
