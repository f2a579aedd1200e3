//! The whole walk-through on five hosts, as often as one likes.

use std::fs;
use std::time::Instant;

use anyhow::ensure;

use super::machines::Hosts;
use crate::cases::ALL;

/// What the names of the cases begin with that need a cluster of `hack/up`.
const LEFT_OUT: &[&str] = &[
    // They look into its nodes' files and networks.
    "services::the_nat_table",
    "services::one_node_answers",
    "pods::a_host_path",
    "pods::static_pods",
    "settings::a_pod_shares",
    "settings::probes_speak",
    "storage::a_stateful_set",
    "storage::an_image",
    "devices::",
    "node_features::",
    "pod_certificates::",
    "csi_migration::",
    "volumes::",
    "termination::obsolete_image_pulls",
    "hostile::a_stranger_with",
    "nodes::an_ordinary_pod",
    "nodes::a_decision",
    // They end its daemons.
    "lifecycle::a_changed_static_pod",
    "emulation::",
    "nodes::a_kubelet_asks",
    "outside::",
    "pressure::a_node_that_runs_out",
    "pressure::a_guaranteed_container",
    "survival::a_deployment_serves",
    "survival::containers_outlive",
    "survival::daemons_stop",
    "down::",
    // kubeadm gives balancers no addresses, keeps metrics on the loopback, has a cluster-info of its own, and tells strangers
    // nothing but health.
    "traffic::a_balancer_takes",
    "accounts::metrics_are_read",
    "accounts::cluster_info",
    "bad_input::access_is_denied",
];

/// By the API server of that host. A case that fails does not hide those after it.
pub fn through(h: &Hosts, host: &str) -> anyhow::Result<()> {
    let c = &h.cluster;
    prepare(h, host)?;
    let before = c.k("get namespaces -o name")?;
    let mut failed = Vec::new();
    for case in ALL.iter().filter(|case| !LEFT_OUT.iter().any(|name| case.name.starts_with(name))) {
        let begun = Instant::now();
        match (case.run)(c) {
            Ok(()) => println!("  {} ... ok ({:.1?})", case.name, begun.elapsed()),
            Err(error) => {
                println!("  {} ... FAILED\n{error:#}\n{}", case.name, c.state());
                failed.push(case.name);
            }
        }
    }
    ensure!(failed.is_empty(), "of the walk-through: {failed:#?}");
    for made in c.k("get namespaces -o name")?.lines().filter(|name| !before.lines().any(|old| old == *name)) {
        c.k(&format!("delete {made} --ignore-not-found --timeout=120s"))?;
    }
    c.k("delete pods --selector app!=kept --ignore-not-found --now --timeout=120s")?;
    // It knows kinds that are no more.
    Ok(fs::remove_dir_all(c.dir().join("kubectl-cache"))?)
}

fn prepare(h: &Hosts, host: &str) -> anyhow::Result<()> {
    fs::create_dir_all(h.cluster.dir().join("pki"))?;
    for file in ["admin.conf", "pki/ca.crt"] {
        fs::write(h.cluster.dir().join(file), h.sh(host, &format!("cat /etc/kubernetes/{file}"))?)?;
    }
    // Discovery must be whole, and no event of an earlier walk may count for this one.
    h.awaits(host, "kubectl api-resources; kubectl delete --raw /api/v1/namespaces/default/events").map(drop)
}
