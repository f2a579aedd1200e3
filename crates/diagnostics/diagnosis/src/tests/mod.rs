//! Table tests. Each case in the YAML files is a small cluster, whose first object is diagnosed.
//!
//! | Field | Meaning |
//! |---|---|
//! | `objects` | `TEMPLATE/NAME: PATCH` entries. The merge patch applies to a template in `templates.yaml`. |
//! | `expect` | The causes, or the verdict if there are none, and then each suspicion as `?CAUSE` |
//! | `prints`, `omits` | Text that the report has or lacks |
//! | `to`, `log`, `forbid` | A destination, every container's log, and a resource that cannot be read |
//! | `broken`, `absent` | A resource that the server fails to read, and a missing Deployment to diagnose |
//! | `scan` | Scans this namespace instead, or the cluster if it is empty |
//! | `faults` | In `faults.yaml`, the check and object of each fault of the cluster |
//! | `closed`, `kubelet`, `changes` | The ports or pods that refuse connections, the kubelet's statistics, and the timeline |
//! | `silent`, `slow`, `versions` | A port that hangs, one that times out, and every object's history |
//!
//! `T-5` is the time five seconds ago. The UID of an object is its name. Lists lack objects with `createdAfterList`.

mod advice;
mod faults;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use api::selector::{FieldSelector, Selector};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::cluster::object::Object as _;
use crate::cluster::source::{ConnectResult, Kind, Query, Resource, Source};
use crate::diagnose::explain;
use crate::findings::outcome::Diagnosis;
use crate::findings::report::Verdict;
use crate::syntax::destination::Destination;

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

#[derive(Default)]
struct Cluster {
    objects: Vec<Value>,
    case: Value,
    changes: Vec<Value>,
    requests: Cell<usize>,
    forbidden: String,
    read: RefCell<BTreeSet<String>>,
}

impl Cluster {
    fn authorize(&self, resource: &str) -> Result<(), String> {
        self.requests.update(|count| count + 1);
        self.read.borrow_mut().insert(resource.to_owned());
        if self.case["broken"] == resource {
            return Err("cannot decrypt".to_owned());
        }
        if resource == self.forbidden { Err("forbidden".to_owned()) } else { Ok(()) }
    }

    fn diagnose(&self) -> Diagnosis {
        if let Some(namespace) = self.case["scan"].as_str() {
            return crate::scan::scan(self, Some(namespace).filter(|it| !it.is_empty()), NOW).expect("readable pods");
        }
        if let Some(name) = self.case["absent"].as_str() {
            return crate::diagnose::explain_absence(self, crate::cluster::source::DEPLOYMENT, "ns", name, NOW)
                .expect("a producer");
        }
        let to = self.case["to"].as_str().map(|to| to.parse().expect("a destination"));
        explain(self, &self.objects[0], to.as_ref(), NOW)
    }
}

impl Source for Cluster {
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String> {
        self.authorize(kind.plural)?;
        Ok(self
            .objects
            .iter()
            .find(|it| it["kind"] == kind.kind && it.namespace() == namespace && it.name() == name)
            .cloned())
    }

    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String> {
        self.authorize(query.kind.plural)?;
        let labels = Selector::parse(query.labels).expect("a label selector");
        let fields = FieldSelector::parse(query.fields).expect("a field selector");
        let listed = self.objects.iter().filter(|it| !it.flag("/createdAfterList"));
        for object in listed.filter(|it| it["kind"] == query.kind.kind && it.is_selected_by(&labels)) {
            let field = |path: &str| Some(object.scalar(&format!("/{}", path.replace('.', "/"))));
            if ["", object.namespace()].contains(&query.namespace) && fields.matches(field) {
                visit(object.clone());
            }
        }
        Ok(())
    }

    fn logs(&self, _: &str, _: &str, _: &str, _: bool) -> Result<String, String> {
        self.authorize("pods/log").map(|()| self.case.scalar("/log"))
    }

    fn connect(&self, _: &str, pod: &str, port: u16, _: bool) -> Result<ConnectResult, String> {
        self.case.get("closed").ok_or("no route")?;
        self.authorize("pods/proxy")?;
        Ok(if self.case.items("/closed").any(|closed| closed == port || closed == pod) {
            ConnectResult::Refused
        } else if self.case["silent"] == port {
            ConnectResult::Silent
        } else if self.case["slow"] == port {
            ConnectResult::TimedOut
        } else {
            ConnectResult::Accepted
        })
    }

    fn read_kubelet_path(&self, _: &str, _: &str) -> Result<String, String> {
        self.authorize("nodes/proxy").map(|()| self.case.scalar("/kubelet"))
    }

    fn object_history(&self, _: Kind<'_>, _: &str, _: &str) -> Result<Vec<Value>, String> {
        Ok(self.case.items("/versions").cloned().collect())
    }

    fn changes(&self, _: &str, _: bool) -> Result<Vec<Value>, String> {
        self.authorize("timeline").map(|()| self.changes.clone())
    }

    fn kinds(&self) -> Result<Vec<Resource>, String> {
        self.authorize("discovery")?;
        let types = self.objects.iter().map(|it| (it.group(), it.text("/kind"), !it.namespace().is_empty()));
        let resources = BTreeSet::from_iter(types).into_iter().map(|(group, kind, namespaced)| {
            let (group, plural) = (group.to_owned(), kind.to_lowercase() + "s");
            Resource { group, version: "v1".to_owned(), kind: kind.to_owned(), plural, namespaced }
        });
        Ok(resources.collect())
    }

    fn resolve_resource(&self, name: &str) -> Result<Resource, String> {
        assert_eq!(name, "configmaps.");
        let [group, version, kind, plural] = ["", "v1", "ConfigMap", "configmaps"].map(str::to_owned);
        Ok(Resource { group, version, kind, plural, namespaced: true })
    }
}

fn yaml(text: &str) -> Value {
    let mut parts = text.split(" T-");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (seconds, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).expect("a newline"));
        text += &format!(" '{}'{rest}", NOW - SignedDuration::from_secs(seconds.parse().expect("seconds")));
    }
    serde_saphyr::from_str(&text).unwrap_or_else(|error| panic!("{error}"))
}

/// A template may have a `base`. In pods, `container` and `state` stand for the only container and its status, and
/// `owner` is the name of any object's owner.
fn object(templates: &Value, key: &str, patch: &Value) -> Value {
    let (template, name) = key.split_once('/').expect("TEMPLATE/NAME");
    let mut object =
        json!({"apiVersion": "v1", "kind": template, "metadata": {"name": name, "uid": name, "namespace": "ns"}});
    let layers = std::iter::successors(templates.get(template), |layer| templates.get(layer.text("/base")));
    Vec::from_iter(layers).into_iter().rev().chain([patch]).for_each(|layer| json_patch::merge(&mut object, layer));
    if object["kind"] == "Pod" {
        object["spec"]["containers"] = json!([object["container"].take()]);
        object["status"]["containerStatuses"] = Value::from_iter(object.get("state").cloned());
    }
    if let Some(owner) = object.get("owner") {
        object["metadata"]["ownerReferences"] = json!([{"uid": owner, "apiVersion": "apps/v1"}]);
    }
    object
}

fn cluster(templates: &Value, case: &Value) -> Cluster {
    let entries = case.items("/objects").flat_map(|entry| entry.as_object().expect("TEMPLATE/NAME: PATCH"));
    let mut objects = Vec::from_iter(entries.map(|(key, patch)| object(templates, key, patch)));
    // Pods that share an IP are a finding, so only the first keeps the address of its template.
    let pods = objects.iter_mut().filter(|it| it.text("/status/podIPs/0/ip") == "10.0.0.2" && case.has("/scan"));
    pods.enumerate().skip(1).for_each(|(n, pod)| pod["status"]["podIPs"][0]["ip"] = format!("10.0.1.{n}").into());
    if !objects.iter().any(|object| object["kind"] == "Node") {
        objects.push(object(templates, "Node/n1", &json!({})));
    }
    let changes = Vec::from_iter(case.items("/changes").map(|patch| {
        let mut change = templates["Change"].clone();
        json_patch::merge(&mut change, patch);
        change
    }));
    Cluster { objects, changes, case: case.clone(), forbidden: case.scalar("/forbid"), ..Cluster::default() }
}

fn run(table: &str, has_optional_evidence: bool) {
    let (templates, mut failures) = (yaml(include_str!("templates.yaml")), String::new());
    for (name, case) in yaml(table).as_object().expect("cases") {
        let mut cluster = cluster(&templates, case);
        let report = cluster.diagnose();
        let causes = Vec::from_iter(report.findings.iter().map(|finding| format!("{:?}", finding.cause))).join(" ");
        let outcome = if causes.is_empty() { format!("{:?}", report.verdict) } else { causes };
        let outcome = outcome + &String::from_iter(report.suspicions.iter().map(|it| format!(" ?{:?}", it.cause)));
        let has = |text: &Value| report.to_string().contains(text.text(""));
        if case["expect"] != outcome || !case.items("/prints").all(has) || case.items("/omits").any(has) {
            failures += &format!("--- {name}\n{report}");
        }
        if !cluster.forbidden.is_empty() || case.has("/scan") || case.has("/absent") {
            continue;
        }
        // Losing any one permission is reported, and never invents a cause. It leads to a healthy verdict only if
        // the evidence is optional.
        for resource in cluster.read.take() {
            cluster.forbidden = resource;
            let partial = cluster.diagnose();
            let invents = report.verdict == Verdict::Healthy && partial.verdict == Verdict::Problem;
            let hides = report.verdict != Verdict::Healthy && partial.verdict == Verdict::Healthy;
            if (hides && !has_optional_evidence) || !partial.to_string().contains(": forbidden") || invents {
                failures += &format!("--- {name}, without {}\n{partial}", cluster.forbidden);
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn pods() {
    run(include_str!("pods.yaml"), false);
}

#[test]
fn scheduling_and_volumes() {
    run(include_str!("scheduling.yaml"), false);
}

#[test]
fn workloads_nodes_and_deletion() {
    run(include_str!("workloads.yaml"), false);
}

#[test]
fn services_and_network_policy() {
    run(include_str!("network.yaml"), false);
}

#[test]
fn a_snapshot_counts_pods_without_keeping_each() {
    let templates = yaml(include_str!("templates.yaml"));
    let mut cluster = Cluster { objects: vec![object(&templates, "Node/n1", &json!({}))], ..Cluster::default() };
    for app in ["web", "other"] {
        let patch =
            json!({"metadata": {"labels": {"app": app}}, "container": {"resources": {"requests": {"cpu": "1m"}}}});
        cluster.objects.extend((0..50).map(|index| object(&templates, &format!("Pod/{app}{index}"), &patch)));
    }
    let mut cx = crate::evidence::investigation::Investigation::new(&cluster, NOW, crate::checks::rules::apply);
    let (snapshot, _) = crate::checks::pods::snapshot::build(&mut cx, &object(&templates, "AntiAffine/p", &json!({})))
        .expect("readable");
    let node = &snapshot.nodes()[0];
    assert_eq!((node.requested.milli_cpu, node.pods.len(), node.allowed_pods), (100, 50, 60));
    assert!(node.pods.iter().all(|pod| std::sync::Arc::ptr_eq(pod, &node.pods[0])));
}

#[test]
fn invalid_destinations_are_rejected() {
    for text in
        ["", "web:80", "deploy/a:80", "pod/a", "svc/a:", "svc/a:0", "svc/a:65536", "svc/a:1/icmp", "svc/../a", "::1:80"]
    {
        assert!(text.parse::<Destination>().is_err(), "{text}");
    }
}

#[test]
fn logs_settings_and_dependencies() {
    run(include_str!("programs.yaml"), true);
}

#[test]
fn configuration_and_changes() {
    run(include_str!("configuration.yaml"), true);
}

#[test]
fn scans_group_by_root_cause() {
    run(include_str!("scans.yaml"), true);
}

#[test]
fn operators_resources() {
    run(include_str!("operators.yaml"), true);
}

#[test]
fn intended_and_silenced_states() {
    run(include_str!("quiet.yaml"), true);
}

#[test]
fn a_scan_lists_each_custom_kind_once() {
    let templates = yaml(include_str!("templates.yaml"));
    let mut cluster = Cluster { case: json!({"scan": ""}), ..Cluster::default() };
    for index in 0..300 {
        let patch =
            json!({"kind": format!("K{index:03}"), "status": {"phase": if index == 299 { "Failed" } else { "Ready" }}});
        cluster.objects.push(object(&templates, &format!("Widget/w{index}"), &patch));
    }
    let report = cluster.diagnose();
    assert_eq!(Vec::from_iter(report.findings.iter().map(|it| &*it.object.kind)), ["K299"]);
    assert!(cluster.requests.get() < 340, "{:?}", cluster.requests);
}

#[test]
fn random_messages_name_only_their_own_words() {
    use rand::{RngExt as _, SeedableRng as _};
    let parts = ["Kind", "Kind/", "/", "ns", "ns/a", " ", "'", ".", "..", "é", "[", "\n"];
    let (mut rng, mut count) = (rand::rngs::StdRng::seed_from_u64(1), 0);
    for _ in 0..2000 {
        let text = String::from_iter((0..rng.random_range(0..8)).map(|_| parts[rng.random_range(0..parts.len())]));
        for link in crate::custom_resources::links::objects_in_message(&text) {
            assert!(
                text.contains(&link.kind) && text.contains(&format!("{}/{}", link.namespace, link.name)),
                "{text:?}"
            );
            count += 1;
        }
    }
    assert!(count > 20);
}

#[test]
fn a_large_scan_bounds_its_requests_and_still_finds_every_crash() {
    let templates = yaml(include_str!("templates.yaml"));
    let mut cluster = Cluster { case: json!({"scan": "", "log": "ERROR sesame"}), ..Cluster::default() };
    cluster.objects.push(object(&templates, "Node/n1", &json!({})));
    let patch = json!({"status": {"podIPs": null}});
    cluster.objects.extend((0..900).map(|index| object(&templates, &format!("Pod/p{index}"), &patch)));
    for name in (0..200).map(|index| format!("c{index}")) {
        let patch = json!({"container": {"envFrom": [{"secretRef": {"name": name}}]}});
        cluster.objects.push(object(&templates, &format!("Crashing/{name}"), &patch));
        cluster.objects.push(object(&templates, &format!("Secret/{name}"), &json!({"data": {"a": "c2VzYW1l"}})));
    }
    let report = cluster.diagnose();
    assert_eq!(report.findings.len(), 200);
    assert!(cluster.requests.get() < 140 && !report.unchecked.is_empty(), "{:?}", cluster.requests);
    assert!(!json!(report).to_string().contains("sesame"));
}

#[test]
fn addresses_are_told_from_other_words() {
    for (text, expected) in [
        ("postgres://user:pw@db.shop:5432/orders", "db.shop:5432"),
        ("until nc -z -w 2 db 5432; do wget -qO- web; done", "db:5432 web"),
        ("dial tcp: lookup db on 10.96.0.10:53: no such host", "db 10.96.0.10:53"),
        ("while true; do nc -l -p 8080; done; apk add curl jq; wget -O out $URL", ""),
        ("main.go:12 12:30:01 0.0.0.0:80 unix:///run/a\n# http://comment", ""),
    ] {
        assert_eq!(
            Vec::from_iter(crate::syntax::address::find(text).iter().map(ToString::to_string)).join(" "),
            expected
        );
    }
}

#[test]
fn random_logs_yield_only_their_own_text() {
    use rand::{RngExt as _, SeedableRng as _};
    let long = "é".repeat(299);
    let parts =
        ["ERROR ", "nc ", "http://", "db", ":80", ":", ".svc", "@", " ", "\n", "\r\n", "\x1b[1m", "\x1b", "İ", &long];
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    for _ in 0..1000 {
        let text = String::from_iter((0..rng.random_range(0..10)).map(|_| parts[rng.random_range(0..parts.len())]));
        assert!(
            crate::cluster::log::ranked_error_messages(&text).iter().all(|it| text.contains(&it.text) && it.count > 0),
            "{text:?}"
        );
        assert!(
            crate::syntax::address::find(&text).iter().all(|it| text.contains(&it.host) && it.host.is_ascii()),
            "{text:?}"
        );
    }
}

#[test]
fn common_log_formats_have_a_severity() {
    use crate::cluster::log::Severity::{Error, Fatal, Warning};
    for (line, expected) in [
        (r#"{"level":50,"msg":"a"}"#, Some(Error)),
        (r#"{"level":60,"msg":"a"}"#, Some(Fatal)),
        (r#"{"level":30,"msg":"a failed"}"#, Some(Warning)),
        (r#"{"s":"E","msg":"a"}"#, Some(Error)),
        (r#"{"statusCode":503}"#, Some(Error)),
        ("connect ECONNREFUSED 127.0.0.1:6379", Some(Error)),
        ("ERRO[0001] a", Some(Error)),
        ("fail: App.Worker[0]", Some(Error)),
        ("[10:00:01 FTL] a", Some(Fatal)),
        ("battery level 50", None),
    ] {
        assert_eq!(crate::cluster::log::ranked_error_messages(line).first().map(|it| it.severity), expected, "{line}");
    }
}
