//! Table tests. Each case in the YAML files is a small cluster, whose first object is diagnosed.
//!
//! | Field | Meaning |
//! |---|---|
//! | `objects` | `TEMPLATE/NAME: PATCH` entries. The merge patch applies to a template in `templates.yaml`. |
//! | `expect` | The causes, or the verdict if there are none |
//! | `prints`, `omits` | Text that the report has or lacks |
//! | `to`, `log`, `forbid` | A destination, every container's log, and a resource that cannot be read |
//!
//! `T-5` is the time five seconds ago. The UID of an object is its name.

use std::cell::RefCell;
use std::collections::BTreeSet;

use api::selector::{FieldSelector, Selector};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::destination::Destination;
use crate::diagnose::{diagnose, diagnose_connection};
use crate::object::Object as _;
use crate::report::{Report, Verdict};
use crate::source::{Kind, Query, Resource, Source};

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

#[derive(Default)]
struct Cluster {
    objects: Vec<Value>,
    log: String,
    forbidden: String,
    read: RefCell<BTreeSet<String>>,
}

impl Cluster {
    fn authorize(&self, resource: &str) -> Result<(), String> {
        self.read.borrow_mut().insert(resource.to_owned());
        if resource == self.forbidden { Err("forbidden".to_owned()) } else { Ok(()) }
    }

    fn diagnose(&self, to: Option<&str>) -> Report {
        match to {
            Some(to) => diagnose_connection(self, &self.objects[0], &to.parse().expect("a destination"), NOW),
            None => diagnose(self, &self.objects[0], NOW),
        }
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
        for object in self.objects.iter().filter(|it| it["kind"] == query.kind.kind && it.is_selected_by(&labels)) {
            let field = |path: &str| Some(object.scalar(&format!("/{}", path.replace('.', "/"))));
            if ["", object.namespace()].contains(&query.namespace) && fields.matches(field) {
                visit(object.clone());
            }
        }
        Ok(())
    }

    fn logs(&self, _: &str, _: &str, _: &str, _: bool) -> Result<String, String> {
        self.authorize("pods/log").map(|()| self.log.clone())
    }

    fn resolve(&self, name: &str) -> Result<Resource, String> {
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
        object["metadata"]["ownerReferences"] = json!([{"uid": owner}]);
    }
    object
}

fn run(table: &str) {
    let (templates, mut failures) = (yaml(include_str!("templates.yaml")), String::new());
    for (name, case) in yaml(table).as_object().expect("cases") {
        let entries = case.items("/objects").flat_map(|entry| entry.as_object().expect("TEMPLATE/NAME: PATCH"));
        let mut objects = Vec::from_iter(entries.map(|(key, patch)| object(&templates, key, patch)));
        if !objects.iter().any(|object| object["kind"] == "Node") {
            objects.push(object(&templates, "Node/n1", &json!({})));
        }
        let mut cluster =
            Cluster { objects, log: case.scalar("/log"), forbidden: case.scalar("/forbid"), ..Cluster::default() };
        let report = cluster.diagnose(case["to"].as_str());
        let causes = Vec::from_iter(report.findings.iter().map(|finding| format!("{:?}", finding.cause))).join(" ");
        let outcome = if causes.is_empty() { format!("{:?}", report.verdict) } else { causes };
        let has = |text: &Value| report.to_string().contains(text.text(""));
        if case["expect"] != outcome || !case.items("/prints").all(has) || case.items("/omits").any(has) {
            failures += &format!("--- {name}\n{report}");
        }
        if !cluster.forbidden.is_empty() {
            continue;
        }
        // Losing any one permission is reported, and never invents a cause or a healthy verdict.
        for resource in cluster.read.take() {
            cluster.forbidden = resource;
            let partial = cluster.diagnose(case["to"].as_str());
            let invents = report.verdict == Verdict::Healthy && partial.verdict == Verdict::Problem;
            if partial.verdict == Verdict::Healthy || partial.unchecked.is_empty() || invents {
                failures += &format!("--- {name}, without {}\n{partial}", cluster.forbidden);
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn pods() {
    run(include_str!("pods.yaml"));
}

#[test]
fn scheduling_and_volumes() {
    run(include_str!("scheduling.yaml"));
}

#[test]
fn workloads_nodes_and_deletion() {
    run(include_str!("workloads.yaml"));
}

#[test]
fn services_and_network_policy() {
    run(include_str!("network.yaml"));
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
    let mut cx = crate::investigation::Investigation::new(&cluster, NOW, crate::rules::apply);
    let (snapshot, _) =
        crate::snapshot::build(&mut cx, &object(&templates, "AntiAffine/p", &json!({}))).expect("readable");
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
