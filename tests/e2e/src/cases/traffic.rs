//! Which endpoint a connection reaches, from where, and by which names; one server on each node.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::ensure;

use crate::cluster::{Cluster, PATIENCE, contains, eventually};

/// Runs a case in a namespace of its own, which has the pods `one` and `two` on the nodes of these numbers.
fn with_servers(
    c: &Cluster,
    namespace: &str,
    case: impl FnOnce(&Scene<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    c.k(&format!("create namespace {namespace}"))?;
    eventually(PATIENCE, || c.k(&format!("get serviceaccount default -n {namespace}")))?;
    let scene = Scene { c, namespace };
    for (name, node) in [("one", 1), ("two", 2)] {
        let containers = "[{name: c, image: 'coxswain/web:v1'}]";
        let spec = format!("{{nodeName: node-{node}, terminationGracePeriodSeconds: 0, containers: {containers}}}");
        scene.apply("v1", "Pod", &format!("{name}, labels: {{app: web, name: {name}}}"), &spec)?;
    }
    scene.k("wait pod/one pod/two --for=condition=Ready --timeout=60s")?;
    case(&scene)?;
    c.k(&format!("delete namespace {namespace} --wait=false")).map(drop)
}

struct Scene<'a> {
    c: &'a Cluster,
    namespace: &'a str,
}

impl Scene<'_> {
    fn k(&self, line: &str) -> anyhow::Result<String> {
        self.c.k(&format!("-n {} {line}", self.namespace))
    }

    fn apply(&self, version: &str, kind: &str, name: &str, spec: &str) -> anyhow::Result<()> {
        let metadata = format!("{{namespace: {}, name: {name}}}", self.namespace);
        self.c.apply(&format!("apiVersion: {version}\nkind: {kind}\nmetadata: {metadata}\nspec: {spec}\n")).map(drop)
    }

    /// Returns its address.
    fn service(&self, name: &str, selector: &str, more: &str) -> anyhow::Result<String> {
        let spec = format!("{{selector: {{{selector}}}, ports: [{{name: http, port: 80, targetPort: 8080}}], {more}}}");
        self.apply("v1", "Service", name, &spec)?;
        self.k(&format!("get service {name} -o=jsonpath={{.spec.clusterIP}}"))
    }

    fn address(&self, pod: &str) -> anyhow::Result<String> {
        self.k(&format!("get pod {pod} -o=jsonpath={{.status.podIP}}"))
    }

    /// Waits until exactly these answer a pod's questions; none: the first has no answer.
    fn answers(&self, from: &str, host: &str, expected: &[&str]) -> anyhow::Result<()> {
        let script = format!("for _ in $(seq 24); do timeout 1 wget -qO- http://{host}/hostname || break; done");
        eventually(PATIENCE, || {
            let said = self.c.kubectl(&["-n", self.namespace, "exec", from, "--", "sh", "-c", &script])?;
            let (all, count) = (BTreeSet::from_iter(said.lines()), said.lines().count());
            ensure!(all.iter().eq(expected) && count % 24 == 0, "{from} has {count} answers of {all:?} at {host}");
            Ok(())
        })
    }
}

pub fn a_service_says_which_endpoints_are_taken(c: &Cluster) -> anyhow::Result<()> {
    with_servers(c, "chosen", |scene| {
        scene.service("outer", "app: web", "externalIPs: [198.51.100.7]")?;
        let near = scene.service("near", "app: web", "trafficDistribution: PreferSameNode")?;
        let rather = scene.service("rather", "name: two", "trafficDistribution: PreferSameNode")?;
        let only = scene.service("only", "name: two", "internalTrafficPolicy: Local")?;
        scene.answers("one", "198.51.100.7", &["one", "two"])?;
        scene.answers("one", &near, &["one"])?;
        scene.answers("two", &near, &["two"])?;
        scene.answers("one", &rather, &["two"])?;
        scene.answers("two", &only, &["two"])?;
        scene.answers("one", &only, &[])
    })
}

pub fn a_balancer_takes_its_sources_and_tells_where_it_has_endpoints(c: &Cluster) -> anyhow::Result<()> {
    with_servers(c, "balanced", |scene| {
        let sources = format!("loadBalancerSourceRanges: [{}/32]", scene.address("one")?);
        scene.service("front", "name: two", &format!("type: LoadBalancer, externalTrafficPolicy: Local, {sources}"))?;
        scene.k("wait service/front --for=jsonpath={.status.loadBalancer.ingress} --timeout=60s")?;
        let address = scene.k("get service front -o=jsonpath={.status.loadBalancer.ingress[0].ip}")?;
        scene.answers("one", &address, &["two"])?;
        let port = scene.k("get service front -o=jsonpath={.spec.healthCheckNodePort}")?;
        for (pod, code) in [("one", "503"), ("two", "200")] {
            let url = format!("http://{}:{port}/", scene.k(&format!("get pod {pod} -o=jsonpath={{.status.hostIP}}"))?);
            eventually(PATIENCE, || {
                let answer = Command::new("curl").args(["-si", "--noproxy", "*", "--max-time", "2", &url]).output()?;
                contains(&String::from_utf8_lossy(&answer.stdout), &[&format!("HTTP/1.1 {code}"), "localEndpoints"])
            })?;
        }
        scene.answers("two", &address, &[])
    })
}

pub fn dns_has_every_kind_of_record(c: &Cluster) -> anyhow::Result<()> {
    with_servers(c, "named", |scene| {
        let (service, pod) = (scene.service("web", "app: web", "")?, scene.address("two")?);
        scene.apply("v1", "Service", "alias", "{type: ExternalName, externalName: web.named.svc.cluster.local}")?;
        for (question, expected) in [
            ("-type=SRV _http._tcp.web.named.svc.cluster.local".to_owned(), " 80 web.named.svc.cluster.local"),
            (service.clone(), "name = web.named.svc.cluster.local"),
            ("-type=A alias.named.svc.cluster.local".to_owned(), &service),
            (format!("-type=A {}.named.pod.cluster.local", pod.replace('.', "-")), &pod),
        ] {
            eventually(PATIENCE, || contains(&scene.k(&format!("exec one -- nslookup {question}"))?, &[expected]))?;
        }
        scene.answers("one", "alias", &["one", "two"])
    })
}

pub fn egress_is_kept_to_dns_and_a_block(c: &Cluster) -> anyhow::Result<()> {
    const DNS: &str = "{ports: [{port: 53, protocol: UDP}], to: [{podSelector: {matchLabels: {k8s-app: kube-dns}}, \
                       namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]}";
    with_servers(c, "kept", |scene| {
        scene.service("far", "name: two", "")?;
        let two = scene.address("two")?;
        let allow = |except: &str| {
            let block = format!(
                "{{ports: [{{port: 8000, endPort: 8100}}], to: [{{ipBlock: {{cidr: 10.0.0.0/8, except: [{except}]}}}}]}}"
            );
            let spec = format!("{{podSelector: {{matchLabels: {{name: one}}}}, egress: [{DNS}, {block}]}}");
            scene.apply("networking.k8s.io/v1", "NetworkPolicy", "out", &spec)
        };
        scene.answers("one", "far", &["two"])?;
        allow(&format!("{two}/32"))?;
        scene.answers("one", &format!("{two}:8080"), &[])?;
        allow("10.1.2.0/24")?;
        scene.answers("one", "far", &["two"])?;
        // So that no case after this one waits for its pods to be known.
        scene.k("delete networkpolicy out").map(drop)
    })
}
