//! Where pods may go, by upstream's documentation: the situations that it describes, with the nodes that fit in each, judged by
//! all default plugins together.
//!
//! With `COXSWAIN_CASES=FILE` each case is appended there, for `hack/compare --documented` to show it to upstream's scheduler.

use std::io::Write;
use std::sync::Arc;

use scheduling::post_filter::{Nomination, PostFilter};
use scheduling::{NodeInfo, Outcome, PodInfo, Profile, ResultCache, Snapshot, find_candidates};
use serde_json::{Value, json};

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";

/// Two zones of two nodes each, which differ in nothing else.
fn four_nodes() -> Vec<Value> {
    [("node1", "a"), ("node2", "a"), ("node3", "b"), ("node4", "b")]
        .map(|(name, zone)| node(name, json!({ZONE: zone})))
        .into()
}

fn node(name: &str, labels: Value) -> Value {
    let mut node = json!({"metadata": {"name": name, "labels": labels},
        "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"}}});
    node["metadata"]["labels"][HOST] = name.into();
    node
}

fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    let mut at = &mut object;
    for part in pointer.split('.') {
        at = &mut at[part];
    }
    *at = value;
    object
}

/// A pod on a node, or one that waits for one.
fn pod(labels: Value, spec: Value) -> Value {
    let mut pod = json!({"metadata": {"namespace": "default", "labels": labels}, "spec": spec});
    if pod["spec"]["containers"].is_null() {
        pod["spec"]["containers"] = json!([{"name": "c"}]);
    }
    pod
}

fn on(node: &str, labels: Value) -> Value {
    pod(labels, json!({"nodeName": node}))
}

fn check(what: &str, nodes: &[Value], running: &[Value], incoming: &Value, fits: &[&str]) {
    check_in(&[], what, nodes, running, incoming, fits);
}

/// Checks the feasible nodes in a cluster that also has `objects`. A node that fits only after a preemption is given as
/// `evict on NODE`.
fn check_in(objects: &[Value], what: &str, nodes: &[Value], running: &[Value], incoming: &Value, fits: &[&str]) {
    let mut snapshot = Snapshot::default();
    for namespace in ["default", "other"] {
        snapshot.namespaces_mut().insert(namespace.into(), [("kubernetes.io/metadata.name", namespace)].into());
    }
    nodes.iter().for_each(|node| snapshot.set_node(NodeInfo::new(&object(node))));
    objects.iter().for_each(|other| add(&mut snapshot, other));
    let named = |pod: &Value, name: &str| {
        PodInfo::new(&object(&with(with(pod.clone(), "metadata.name", json!(name)), "metadata.uid", json!(name))))
    };
    for (at, pod) in running.iter().enumerate() {
        let pod = named(pod, &format!("running-{at}"));
        snapshot.add_pod(&pod.node_name.clone(), Arc::new(pod));
    }
    assert_eq!(feasible(&snapshot, &named(incoming, "x")), fits, "{what}");
    if let Some(file) = std::env::var_os("COXSWAIN_CASES") {
        let case = json!({"what": what, "objects": objects, "nodes": nodes, "running": running, "pod": incoming, "fits": fits});
        let file = std::fs::File::options().create(true).append(true).open(file);
        file.and_then(|mut file| file.write_all(format!("{case}\n").as_bytes())).expect("the case is written");
    }
}

fn feasible(snapshot: &Snapshot, pod: &PodInfo) -> Vec<String> {
    let profile = Profile::default();
    let mut found = match find_candidates(&profile, snapshot, pod, 1, &mut ResultCache::default()).outcome {
        _ if profile.run_pre_enqueue(pod).is_some() => Vec::new(),
        Outcome::Candidates(nodes) => nodes.into_iter().map(|(name, _)| name.to_string()).collect(),
        Outcome::Unfit(_, PostFilter { nomination: Nomination::Set(node), .. }) => vec![format!("evict on {node}")],
        _ => Vec::new(),
    };
    found.sort();
    found
}

fn add(snapshot: &mut Snapshot, other: &Value) {
    let name: Box<str> = other["metadata"]["name"].as_str().expect("a name").into();
    let (key, storage) = (("default".into(), name.clone()), &mut snapshot.storage);
    match other["kind"].as_str().expect("a kind") {
        "StorageClass" => drop(storage.classes.insert(name, Arc::new(object(other)))),
        "PersistentVolume" => drop(storage.volumes.insert(name, Arc::new(object(other)))),
        "PersistentVolumeClaim" => drop(storage.claims.insert(key, Arc::new(object(other)))),
        "CSINode" => {
            let driver = &other["spec"]["drivers"][0];
            storage.limits.insert(name, [(object(&driver["name"]), object(&driver["allocatable"]["count"]))].into());
        }
        "DeviceClass" => snapshot.devices.set_class(&name, Some(&object(other))),
        "ResourceSlice" => snapshot.devices.set_slice(None, Some(&Arc::new(object(other)))),
        "ResourceClaim" => drop(snapshot.devices.set_claim(&key, Some(Arc::new(object(other))))),
        kind => panic!("no {kind} is expected"),
    }
}

fn of_kind(kind: &str, name: &str, more: Value) -> Value {
    let named = with(with(more, "kind", json!(kind)), "metadata.name", json!(name));
    if kind.ends_with("Claim") {
        with(with(named, "metadata.namespace", json!("default")), "metadata.uid", json!(name))
    } else {
        named
    }
}

fn object<K: serde::de::DeserializeOwned>(value: &Value) -> K {
    serde_json::from_value(value.clone()).unwrap_or_else(|error| panic!("{error}: {value}"))
}

fn expression(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"key": key, "operator": operator, "values": values})
}

/// A node affinity that must hold; the terms are alternatives.
fn required(terms: Value) -> Value {
    json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}})
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#affinity-and-anti-affinity
#[test]
fn nodes_are_chosen_by_their_labels() {
    let nodes = [
        node("ssd-east", json!({"disktype": "ssd", ZONE: "east", "cores": "8"})),
        node("hdd-east", json!({"disktype": "hdd", ZONE: "east", "cores": "16"})),
        node("plain-west", json!({ZONE: "west"})),
    ];
    let all = ["hdd-east", "plain-west", "ssd-east"];
    let selects =
        |spec: Value, fits: &[&str]| check(&spec.to_string(), &nodes, &[], &pod(json!({}), spec.clone()), fits);
    selects(json!({}), &all);
    selects(json!({"nodeSelector": {"disktype": "ssd"}}), &["ssd-east"]);
    selects(json!({"nodeSelector": {"disktype": "ssd", ZONE: "west"}}), &[]);
    let matches = |expressions: Value, fits: &[&str]| {
        selects(json!({"affinity": required(json!([{"matchExpressions": expressions}]))}), fits);
    };
    matches(json!([expression("disktype", "In", &["ssd", "hdd"])]), &["hdd-east", "ssd-east"]);
    // A node without the label satisfies NotIn.
    matches(json!([expression("disktype", "NotIn", &["ssd"])]), &["hdd-east", "plain-west"]);
    matches(json!([expression("disktype", "Exists", &[])]), &["hdd-east", "ssd-east"]);
    matches(json!([expression("disktype", "DoesNotExist", &[])]), &["plain-west"]);
    matches(json!([expression("cores", "Gt", &["8"])]), &["hdd-east"]);
    matches(json!([expression("cores", "Lt", &["16"])]), &["ssd-east"]);
    // All expressions of a term must match, as must one of the terms and the node selector.
    let (east, ssd) = (expression(ZONE, "In", &["east"]), expression("disktype", "In", &["ssd"]));
    matches(json!([east, ssd]), &["ssd-east"]);
    let either =
        required(json!([{"matchExpressions": [ssd]}, {"matchExpressions": [expression(ZONE, "In", &["west"])]}]));
    selects(json!({"affinity": either}), &["plain-west", "ssd-east"]);
    selects(json!({"affinity": either, "nodeSelector": {ZONE: "east"}}), &["ssd-east"]);
    let named = required(json!([{"matchFields": [expression("metadata.name", "In", &["hdd-east"])]}]));
    selects(json!({"affinity": named}), &["hdd-east"]);
    // A preference excludes no node.
    let prefers = json!({"weight": 1, "preference": {"matchExpressions": [ssd]}});
    selects(
        json!({"affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [prefers]}}}),
        &all,
    );
}

fn near(kind: &str, labels: Value, key: &str) -> Value {
    let term = json!({"labelSelector": {"matchLabels": labels}, "topologyKey": key});
    json!({kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}})
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#inter-pod-affinity-and-anti-affinity
#[test]
fn pods_are_drawn_to_others_or_kept_apart() {
    let nodes = four_nodes();
    let running = [on("node1", json!({"security": "S1"})), on("node3", json!({"security": "S2"}))];
    let asks = |affinity: Value, fits: &[&str]| {
        check(&affinity.to_string(), &nodes, &running, &pod(json!({}), json!({"affinity": affinity})), fits);
    };
    let (s1, s2) = (json!({"security": "S1"}), json!({"security": "S2"}));
    asks(near("podAffinity", s1.clone(), ZONE), &["node1", "node2"]);
    asks(near("podAffinity", s1.clone(), HOST), &["node1"]);
    asks(near("podAntiAffinity", s2.clone(), ZONE), &["node1", "node2"]);
    asks(near("podAntiAffinity", s2, HOST), &["node1", "node2", "node4"]);
    asks(near("podAffinity", json!({"security": "S3"}), ZONE), &[]);
    // Only pods of its own namespace count, unless it names others.
    let elsewhere = with(on("node1", s1.clone()), "metadata.namespace", json!("other"));
    let of = |namespaces: Value| {
        let mut affinity = near("podAffinity", s1.clone(), HOST);
        let term = &mut affinity["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0];
        term.as_object_mut().expect("a term").extend(namespaces.as_object().expect("fields").clone());
        pod(json!({}), json!({"affinity": affinity}))
    };
    let others = std::slice::from_ref(&elsewhere);
    check("its own namespace", &nodes, others, &of(json!({})), &[]);
    check("a named one", &nodes, others, &of(json!({"namespaces": ["other"]})), &["node1"]);
    check("all of them", &nodes, others, &of(json!({"namespaceSelector": {}})), &["node1"]);
}

/// Each web server needs a cache on its node, so each of three nodes gets one of each.
#[test]
fn a_cache_beside_each_web_server() {
    let nodes = ["node1", "node2", "node3"].map(|name| node(name, json!({})));
    let (store, web) = (json!({"app": "store"}), json!({"app": "web-store"}));
    let apart = |labels: &Value| near("podAntiAffinity", labels.clone(), HOST);
    let cache = pod(store.clone(), json!({"affinity": apart(&store)}));
    let mut beside = apart(&web);
    beside["podAffinity"] = near("podAffinity", store.clone(), HOST)["podAffinity"].clone();
    let server = pod(web.clone(), json!({"affinity": beside}));
    let placed = |pod: &Value, node: &str| with(pod.clone(), "spec.nodeName", json!(node));
    check("the first cache", &nodes, &[], &cache, &["node1", "node2", "node3"]);
    check("the second cache", &nodes, &[placed(&cache, "node1")], &cache, &["node2", "node3"]);
    let two = [placed(&cache, "node1"), placed(&cache, "node2")];
    check("the first server", &nodes, &two, &server, &["node1", "node2"]);
    let more = [two.as_slice(), &[placed(&server, "node2")]].concat();
    check("the second server", &nodes, &more, &server, &["node1"]);
    // An existing pod's anti-affinity also repels new pods. The first pod of a group with self-affinity is admitted.
    check("another store", &nodes, &two, &on("", store.clone()), &["node3"]);
    let together = pod(store.clone(), json!({"affinity": near("podAffinity", store, ZONE)}));
    check("the first of a group", &four_nodes(), &[], &together, &["node1", "node2", "node3", "node4"]);
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/
#[test]
fn taints_keep_pods_away_that_do_not_tolerate_them() {
    let taint = |key: &str, value: &str, effect: &str| json!({"key": key, "value": value, "effect": effect});
    let tainted = |taints: Value| [with(node("node1", json!({})), "spec.taints", taints)];
    let tolerates = |taints: &Value, tolerations: Value, fits: bool| {
        let incoming = pod(json!({}), json!({"tolerations": tolerations}));
        let expected: &[&str] = if fits { &["node1"] } else { &[] };
        check(&format!("{taints} and {tolerations}"), &tainted(taints.clone()), &[], &incoming, expected);
    };
    let one = json!([taint("key1", "value1", "NoSchedule")]);
    tolerates(&one, json!([]), false);
    tolerates(&one, json!([{"key": "key1", "operator": "Equal", "value": "value1", "effect": "NoSchedule"}]), true);
    tolerates(&one, json!([{"key": "key1", "value": "other", "effect": "NoSchedule"}]), false);
    tolerates(&one, json!([{"key": "key1", "operator": "Exists", "effect": "NoSchedule"}]), true);
    tolerates(&one, json!([{"key": "key1", "operator": "Exists"}]), true);
    tolerates(&one, json!([{"operator": "Exists"}]), true);
    tolerates(&one, json!([{"key": "key1", "operator": "Exists", "effect": "NoExecute"}]), false);
    // Two of three taints are tolerated. The third is NoSchedule, so it only keeps new pods away.
    let three = [("key1", "NoSchedule"), ("key1", "NoExecute"), ("key2", "NoSchedule")];
    let three: Value = three.iter().map(|(key, effect)| taint(key, "value", effect)).collect();
    let two = ["NoSchedule", "NoExecute"].map(|effect| json!({"key": "key1", "value": "value", "effect": effect}));
    tolerates(&three, json!(two), false);
    tolerates(&json!([taint("key1", "value1", "PreferNoSchedule")]), json!([]), true);
    let cordoned = [with(node("node1", json!({})), "spec.unschedulable", json!(true))];
    check("cordoned", &cordoned, &[], &pod(json!({}), json!({})), &[]);
    let anyway = json!({"tolerations": [{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}]});
    check("cordoned and tolerated", &cordoned, &[], &pod(json!({}), anyway), &["node1"]);
}

fn spread(key: &str, more: Value) -> Value {
    let mut constraint = json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"foo": "bar"}}});
    constraint.as_object_mut().expect("fields").extend(more.as_object().expect("fields").clone());
    constraint
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/#topology-spread-constraint-examples
#[test]
fn pods_are_spread_evenly() {
    let nodes = four_nodes();
    let foo = || json!({"foo": "bar"});
    let running = ["node1", "node2", "node3"].map(|node| on(node, foo()));
    let spreads = |constraints: Value| pod(foo(), json!({"topologySpreadConstraints": constraints}));
    check("one constraint", &nodes, &running, &spreads(json!([spread(ZONE, json!({}))])), &["node3", "node4"]);
    let both = json!([spread(ZONE, json!({})), spread(HOST, json!({}))]);
    check("two constraints", &nodes, &running, &spreads(both.clone()), &["node4"]);
    // The first lets it into zone b only, the second on node2 only.
    let three_nodes = &nodes[..3];
    let conflicting = ["node1", "node1", "node2", "node3", "node3"].map(|node| on(node, foo()));
    check("conflicting constraints", three_nodes, &conflicting, &spreads(both), &[]);
    let loose = json!([spread(ZONE, json!({"whenUnsatisfiable": "ScheduleAnyway"}))]);
    check("a wish", &nodes, &running, &spreads(loose), &["node1", "node2", "node3", "node4"]);
    let wide = json!([spread(ZONE, json!({"maxSkew": 2}))]);
    check("a larger skew", &nodes, &running, &spreads(wide), &["node1", "node2", "node3", "node4"]);

    // A zone that the pod's node affinity excludes does not count.
    let five = [nodes.as_slice(), &[node("node5", json!({ZONE: "c"}))]].concat();
    let mut picky = spreads(json!([spread(ZONE, json!({}))]));
    let not_c = json!([{"matchExpressions": [expression(ZONE, "NotIn", &["c"])]}]);
    picky["spec"]["affinity"] = required(not_c);
    check("beside an affinity", &five, &running, &picky, &["node3", "node4"]);
    let ignoring = json!([spread(ZONE, json!({"nodeAffinityPolicy": "Ignore"}))]);
    picky["spec"]["topologySpreadConstraints"] = ignoring;
    check("an affinity that is ignored", &five, &running, &picky, &[]);
}

/// Domains missing from `minDomains` count as empty. Tainted nodes count unless `nodeTaintsPolicy` is Honor.
#[test]
fn domains_that_are_missing_or_tainted() {
    let foo = || json!({"foo": "bar"});
    let spreads = |more: Value| pod(foo(), json!({"topologySpreadConstraints": [spread(ZONE, more)]}));
    let running = ["node1", "node3"].map(|node| on(node, foo()));
    check("three domains of two", &four_nodes(), &running, &spreads(json!({"minDomains": 3})), &[]);
    check(
        "two domains of two",
        &four_nodes(),
        &running,
        &spreads(json!({"minDomains": 2})),
        &["node1", "node2", "node3", "node4"],
    );
    let taint = json!([{"key": "k", "effect": "NoSchedule"}]);
    let mut nodes = four_nodes();
    nodes.push(with(node("node5", json!({ZONE: "c"})), "spec.taints", taint));
    check("a tainted domain", &nodes, &running, &spreads(json!({})), &[]);
    let honors = spreads(json!({"nodeTaintsPolicy": "Honor"}));
    check("a tainted domain that does not count", &nodes, &running, &honors, &["node1", "node2", "node3", "node4"]);
}

/// https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/ and
/// https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers
#[test]
fn nodes_must_have_the_requested_resources_free() {
    let nodes = [node("node1", json!({})), with(node("node2", json!({})), "status.allocatable.cpu", json!("2"))];
    let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
    let asks = |spec: Value, fits: &[&str]| {
        let running =
            [pod(json!({}), json!({"nodeName": "node1", "containers": [{"name": "c", "resources": cpu("1")}]}))];
        check(&spec.to_string(), &nodes, &running, &pod(json!({}), spec.clone()), fits);
    };
    let container = |amount: &str| json!({"name": "c", "resources": cpu(amount)});
    asks(json!({"containers": [container("2")]}), &["node1", "node2"]);
    asks(json!({"containers": [container("2"), container("1")]}), &["node1"]);
    asks(json!({"containers": [container("3500m")]}), &[]);
    // The request is the larger of the biggest init container and the sum of the containers, each plus the sidecars.
    asks(json!({"containers": [container("1")], "initContainers": [container("3"), container("2")]}), &["node1"]);
    let sidecar = with(container("2"), "restartPolicy", json!("Always"));
    asks(json!({"containers": [container("1")], "initContainers": [sidecar]}), &["node1"]);
    asks(json!({"containers": [container("2")], "overhead": {"cpu": "1"}}), &["node1"]);
    let few = with(node("node1", json!({})), "status.allocatable.pods", json!("1"));
    check("no pod more", &[few], &[on("node1", json!({}))], &pod(json!({}), json!({})), &[]);
    let gpu = json!({"containers": [{"name": "c", "resources": {"limits": {"example.com/gpu": 1}, "requests": {"example.com/gpu": 1}}}]});
    let room = json!({"cpu": "4", "memory": "8Gi", "pods": "110", "example.com/gpu": "1"});
    let equipped = with(node("node3", json!({})), "status.allocatable", room);
    check("an extended resource", &[nodes[0].clone(), equipped], &[], &pod(json!({}), gpu), &["node3"]);
}

/// https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#ports
#[test]
fn a_port_of_a_node_is_given_once() {
    let nodes = ["node1", "node2"].map(|name| node(name, json!({})));
    let uses = |port: Value| json!({"containers": [{"name": "c", "ports": [port]}]});
    let running = pod(
        json!({}),
        with(uses(json!({"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.1"})), "nodeName", json!("node1")),
    );
    let asks = |port: Value, fits: &[&str]| {
        check(&port.to_string(), &nodes, std::slice::from_ref(&running), &pod(json!({}), uses(port.clone())), fits);
    };
    asks(json!({"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.1"}), &["node2"]);
    asks(json!({"containerPort": 80, "hostPort": 80}), &["node2"]);
    asks(json!({"containerPort": 80, "hostPort": 80, "hostIP": "10.0.0.2"}), &["node1", "node2"]);
    asks(json!({"containerPort": 80, "hostPort": 80, "protocol": "UDP"}), &["node1", "node2"]);
    asks(json!({"containerPort": 80, "hostPort": 81}), &["node1", "node2"]);
    asks(json!({"containerPort": 80}), &["node1", "node2"]);
}

/// https://kubernetes.io/docs/concepts/storage/volumes/#iscsi
#[test]
fn a_disk_has_many_readers_or_one_writer() {
    let using = |node: Option<&str>, read_only: bool| {
        let iscsi = json!({"iqn": "iqn.2026-01.io.x:d", "lun": 0, "targetPortal": "p", "readOnly": read_only});
        pod(json!({}), json!({"nodeName": node, "volumes": [{"name": "v", "iscsi": iscsi}]}))
    };
    let (nodes, running) = (&four_nodes()[..3], [using(Some("node1"), true), using(Some("node2"), false)]);
    check("a reader", nodes, &running, &using(None, true), &["node1", "node3"]);
    check("a writer", nodes, &running, &using(None, false), &["node3"]);
}

/// https://kubernetes.io/docs/concepts/storage/storage-classes/#volume-binding-mode and /docs/concepts/storage/storage-limits/
#[test]
fn volumes() {
    let class = json!({"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
    let mut objects = vec![of_kind("StorageClass", "local", class)];
    for (name, node) in [("a", "node1"), ("b", "node2"), ("c", "node2")] {
        let near =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression(HOST, "In", &[node])]}]}});
        let spec = json!({"storageClassName": "local", "nodeAffinity": near, "local": {"path": "/a"}});
        objects.push(of_kind("PersistentVolume", name, json!({"spec": spec})));
    }
    let zoned = json!({"metadata": {"labels": {ZONE: "b"}}, "spec": {"csi": {"driver": "d", "volumeHandle": "z"}}});
    let limit = json!({"spec": {"drivers": [{"name": "d", "nodeID": "4", "allocatable": {"count": 0}}]}});
    objects.extend([of_kind("PersistentVolume", "z", zoned), of_kind("CSINode", "node4", limit)]);
    let waiting = json!({"spec": {"storageClassName": "local"}});
    let bound = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "z", "accessModes": ["ReadWriteOncePod"]}});
    for (name, claim) in [("x", &waiting), ("y", &waiting), ("z", &bound)] {
        objects.push(of_kind("PersistentVolumeClaim", name, claim.clone()));
    }
    let claiming = |names: &[&str]| {
        let volumes = names.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        pod(json!({}), json!({"volumes": Vec::from_iter(volumes)}))
    };
    let check = |what, running: &[Value], names: &[&str], fits: &[&str]| {
        check_in(&objects, what, &four_nodes(), running, &claiming(names), fits);
    };
    check("where there is a volume", &[], &["x"], &["node1", "node2"]);
    check("where there are two", &[], &["x", "y"], &["node2"]);
    check("in its zone, and below the limit", &[], &["z"], &["node3"]);
    check("one pod's at a time", &[with(claiming(&["z"]), "spec.nodeName", json!("node3"))], &["z"], &[]);
    check("a claim that is not there", &[], &["w"], &[]);
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/
#[test]
fn devices() {
    let selector = |expression: &str| json!([{"cel": {"expression": expression}}]);
    let mut objects =
        vec![of_kind("DeviceClass", "cat", json!({"spec": {"selectors": selector("device.driver == 'cats.io'")}}))];
    for (node, colors) in [("node1", &["black"][..]), ("node2", &["white", "white"]), ("node3", &["black", "white"])] {
        let cat = |(n, color)| json!({"name": format!("cat-{n}"), "attributes": {"color": {"string": color}}});
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
        let devices = Vec::from_iter(colors.iter().enumerate().map(cat));
        let spec = json!({"driver": "cats.io", "nodeName": node, "pool": pool, "devices": devices});
        objects.push(of_kind("ResourceSlice", node, json!({"spec": spec})));
    }
    let user = pod(json!({}), json!({"resourceClaims": [{"name": "c", "resourceClaimName": "c"}]}));
    let asks = |request: Value, constraints: Value, fits: &[&str]| {
        let devices = json!({"requests": [with(request, "name", json!("r"))], "constraints": constraints});
        let claim = of_kind("ResourceClaim", "c", json!({"spec": {"devices": devices}}));
        check_in(&[&objects[..], &[claim]].concat(), &devices.to_string(), &four_nodes(), &[], &user, fits);
    };
    let cats = |more: Value| with(more, "deviceClassName", json!("cat"));
    let of_color =
        |color: &str| cats(json!({"selectors": selector(&format!("device.attributes['cats.io'].color == '{color}'"))}));
    asks(json!({"exactly": cats(json!({}))}), json!([]), &["node1", "node2", "node3"]);
    asks(json!({"exactly": of_color("black")}), json!([]), &["node1", "node3"]);
    asks(json!({"exactly": of_color("red")}), json!([]), &[]);
    let two = json!({"exactly": cats(json!({"allocationMode": "ExactCount", "count": 2}))});
    asks(two.clone(), json!([]), &["node2", "node3"]);
    asks(two, json!([{"matchAttribute": "cats.io/color"}]), &["node2"]);
    asks(json!({"exactly": with(of_color("white"), "allocationMode", json!("All"))}), json!([]), &["node2", "node3"]);
    let either = ["red", "white"].map(|color| with(of_color(color), "name", json!(color)));
    asks(json!({"firstAvailable": either}), json!([]), &["node2", "node3"]);
    check_in(&objects, "a claim that is not there", &four_nodes(), &[], &user, &[]);
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/pod-scheduling-readiness/
#[test]
fn a_gate_keeps_a_pod_from_every_node() {
    let gated = |gates: Value| pod(json!({}), json!({"schedulingGates": gates}));
    check("a gate", &four_nodes()[..1], &[], &gated(json!([{"name": "example.com/foo"}])), &[]);
    check("no gate is left", &four_nodes()[..1], &[], &gated(json!([])), &["node1"]);
}

/// https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/
#[test]
fn room_is_made_for_a_pod_of_higher_priority() {
    let large = |priority: i32, more: Value| {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "3"}}}]);
        pod(
            json!({"app": format!("of{priority}")}),
            with(with(more, "priority", json!(priority)), "containers", containers),
        )
    };
    let (nodes, running) =
        (&four_nodes()[..2], [(5, "node1"), (1, "node2")].map(|(of, node)| large(of, json!({"nodeName": node}))));
    check("the lowest goes", nodes, &running, &large(9, json!({})), &["evict on node2"]);
    check("an equal stays", nodes, &running, &large(1, json!({})), &[]);
    check("not while there is room", &four_nodes()[..3], &running, &large(9, json!({})), &["node3"]);
    check("one that never preempts", nodes, &running, &large(9, json!({"preemptionPolicy": "Never"})), &[]);
    let beside = json!({"affinity": near("podAffinity", json!({"app": "of1"}), HOST)});
    check("not whom it wants beside it", nodes, &running, &large(9, beside), &[]);
    let apart =
        json!({"nodeSelector": {HOST: "node1"}, "affinity": near("podAntiAffinity", json!({"app": "of1"}), ZONE)});
    check("nobody on another node", nodes, &running, &large(9, apart), &[]);
}
