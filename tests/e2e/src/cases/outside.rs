//! What pods need from outside the cluster: names and images.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, ensure};

use super::client;
use super::pressure::under;
use crate::cluster::{Background, Cluster, PATIENCE, contains, eventually};

/// Where the control plane is reached from the nodes.
pub(super) fn host(c: &Cluster) -> anyhow::Result<String> {
    c.k("-n kube-system get endpointslice kube-dns -o=jsonpath={.endpoints[0].addresses[0]}")
}

/// The other domain's server is a second kube-dns, which has the same Services under another name.
pub fn dns_asks_a_stub_domains_server_and_walks_search_paths(c: &Cluster) -> anyhow::Result<()> {
    let (host, searches) = (host(c)?, c.dir().join("searches"));
    let server = |flags: &[&str]| {
        let mut command = Command::new(c.bin().join("kube-dns"));
        command.arg("--kubeconfig").arg(c.dir().join("kube-dns.conf")).arg("--resolv-conf").arg(&searches);
        command.arg("--metrics-bind-address=").args(flags);
        Background::start(command)
    };
    std::fs::write(&searches, "search svc.corp.example\n")?;
    c.apply(&client("seeker"))?;
    let _other = server(&[&format!("--bind-address={host}:1053"), "--cluster-domain=corp.example"])?;
    c.stop("kube-dns")?;
    let ours = server(&[
        &format!("--bind-address={host}"),
        &format!("--stub-domains=corp.example={host}:1053"),
        "--autopath",
    ])?;
    for (name, found) in [
        ("kubernetes.default.svc.corp.example", "kubernetes.default.svc.corp.example"),
        ("kubernetes.default.default.svc.cluster.local", "kubernetes.default.svc.cluster.local"),
        ("kubernetes.default.svc.corp.example.default.svc.cluster.local", "kubernetes.default.svc.corp.example"),
    ] {
        let expected = [&format!("Name:\t{found}\n"), "Address: 10.96.0.1\n"];
        eventually(PATIENCE, || contains(&c.k(&format!("exec seeker -- nslookup -type=A {name}."))?, &expected))?;
    }
    ours.stop()?;
    c.xtask_up(&[])?;
    c.k("delete pod seeker").map(drop)
}

pub fn images_are_pulled_in_turn_or_so_many_at_once(c: &Cluster) -> anyhow::Result<()> {
    pulls_at_once(c, 1)?;
    under(c, "failSwapOn:", "serializeImagePulls: false\nmaxParallelImagePulls: 2\nfailSwapOn:", || pulls_at_once(c, 2))
}

/// Three pods want their images from a registry that takes connections and says nothing.
fn pulls_at_once(c: &Cluster, expected: usize) -> anyhow::Result<()> {
    let registry = TcpListener::bind((host(c)?, 0))?;
    registry.set_nonblocking(true)?;
    let address = registry.local_addr()?.to_string();
    let hosts = c.dir().join("nodes/node-2/certs.d").join(&address);
    std::fs::create_dir_all(&hosts)?;
    std::fs::write(hosts.join("hosts.toml"), format!("[host.\"http://{address}\"]\n"))?;
    let names = ["a", "b", "c"].map(|name| format!("puller-{expected}{name}"));
    for name in &names {
        let pod = client(name).replace("busybox:1.36", &format!("{address}/{name}:1"));
        c.apply(&pod.replace("spec:\n", "spec:\n  nodeName: node-2\n"))?;
    }
    let mut held = Vec::new();
    eventually(PATIENCE, || {
        contains(&c.k("get events --field-selector=reason=Pulling")?, &names.each_ref().map(String::as_str))?;
        held.extend(std::iter::from_fn(|| registry.accept().ok()));
        (held.len() >= expected).then_some(()).context("too few pulls have begun")
    })?;
    let reasons = || c.k(&format!("get pod {} -o=jsonpath={{..state.waiting.reason}}", names.join(" ")));
    ensure!(!reasons()?.contains("Image"), "a pull has ended by itself");
    held.extend(std::iter::from_fn(|| registry.accept().ok()));
    ensure!(held.len() == expected, "{} pulls at once", held.len());
    drop((registry, held));
    eventually(PATIENCE, || (reasons()?.matches("Image").count() == names.len()).then_some(()).context("one waits"))?;
    c.k(&format!("delete pod {}", names.join(" "))).map(drop)
}
