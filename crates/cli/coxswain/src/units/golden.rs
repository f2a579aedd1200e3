//! Compares the daemons' flags and the kubelet's configuration with `testdata/units.txt`. Their order does not matter.
//!
//! Any difference changes existing clusters at their next start. If that is intended, run the test with
//! `UPDATE_GOLDEN=1`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::cluster::{Cluster, FORMAT_VERSION, Store};
use crate::config::BuiltIn;
use crate::node_config;
use crate::ports::Ports;
use crate::switches::AddonSwitches;

const GOLDEN: &str = "testdata/units.txt";

fn clusters(root: &Path) -> anyhow::Result<Vec<(&'static str, Cluster)>> {
    let base = Cluster { version: Some(FORMAT_VERSION), nodes: 1, dir: root.join("a"), ..Cluster::default() };
    let without = |built_in: BuiltIn| {
        let mut cluster = base.clone();
        cluster.settings.disable.insert(built_in);
        cluster
    };
    AddonSwitches { load_balancer: true, ..AddonSwitches::default() }.save(&base.dir)?;
    let ports = Ports { apiserver: 1, controller_manager: 2, scheduler: 3, store: vec![[4, 5, 6]] };
    let odd_dir = root.join(OsStr::from_bytes(b"a b'\xff"));
    Ok(vec![
        ("one node", base.clone()),
        ("three store members", Cluster { store: Store::Members(3), ..base.clone() }),
        ("etcd", Cluster { store: Store::Etcd, ..base.clone() }),
        ("dual stack", Cluster { index: 2, nodes: 2, dual_stack: true, ..base.clone() }),
        ("no address pool", without(BuiltIn::LoadBalancer)),
        ("address pool without podnet", without(BuiltIn::Podnet)),
        ("no nodes", Cluster { nodes: 0, hollow_nodes: 2, free_ports: Some(ports), dir: odd_dir, ..base.clone() }),
    ])
}

/// Returns the name and the text of each unit's sorted arguments, and of each kubelet's configuration.
fn settings(cluster: &Cluster) -> anyhow::Result<Vec<(String, String)>> {
    let mut all = Vec::new();
    for mut unit in super::all(cluster) {
        unit.args.sort();
        all.push((unit.name, unit.args.iter().map(|arg| format!("{}\n", arg.as_bytes().escape_ascii())).collect()));
    }
    for node in cluster.nodes() {
        node_config::write(cluster, &node)?;
        let config: serde_json::Value = daemon::config::yaml(&std::fs::read_to_string(node.dir.join("kubelet.yaml"))?)?;
        all.push((node.unit_name("kubelet.yaml"), format!("{config:#}\n")));
    }
    Ok(all)
}

#[test]
fn existing_clusters_keep_their_settings() -> anyhow::Result<()> {
    let (root, mut actual) = (tempfile::tempdir()?, String::new());
    let clusters = clusters(root.path())?;
    let first = settings(&clusters[0].1)?;
    for (index, (title, cluster)) in clusters.into_iter().enumerate() {
        let settings = settings(&cluster)?;
        actual += &format!("=== {title}: {}\n", Vec::from_iter(settings.iter().map(|(name, _)| &**name)).join(" "));
        // Later clusters list only the units that differ from the first cluster's.
        for (name, text) in settings.into_iter().filter(|entry| index == 0 || !first.contains(entry)) {
            actual += &format!("--- {name}\n{}", text.replace(&*root.path().to_string_lossy(), ""));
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
