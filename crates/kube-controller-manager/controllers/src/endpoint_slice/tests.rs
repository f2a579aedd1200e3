use super::*;
use crate::testing::{object, writes};
use serde_json::{Value, json};

fn service(spec: Value) -> Service {
    let mut full = json!({"selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]});
    full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
    object(json!({"metadata": {"name": "web", "namespace": "ns", "uid": "s"}, "spec": full}))
}

fn pod(index: usize, ready: bool) -> Arc<Pod> {
    let mut pod = (*crate::testing::pod(&format!("p{index}"), "o", json!({"app": "web"}), "Running", ready)).clone();
    pod.status.get_or_insert_default().pod_ip = Some(format!("10.0.{}.{}", index / 256, index % 256));
    Arc::new(pod)
}

fn observed<'a>(service: &'a Service, slices: &'a [Arc<EndpointSlice>], pods: &'a [Arc<Pod>]) -> Observed<'a> {
    Observed {
        max_endpoints: 100,
        was_auto: false,
        service,
        slices,
        pods,
        node: &|_| Some(Arc::default()),
        nodes: &Vec::new,
    }
}

fn run(service: &Service, slices: &[Arc<EndpointSlice>], pods: &[Arc<Pod>]) -> Plan {
    plan(&observed(service, slices, pods))
}

/// Returns the EndpointSlices that the plan creates.
fn created(plan: &Plan) -> Vec<Arc<EndpointSlice>> {
    let objects = plan.ops.iter().filter_map(|op| match &op.verb {
        crate::plan::Verb::Create(value) => Some(value.clone()),
        _ => None,
    });
    objects
        .enumerate()
        .map(|(index, mut value)| {
            value["metadata"]["name"] = json!(format!("web-{index}"));
            Arc::new(object(value))
        })
        .collect()
}

#[test]
fn endpoints_are_packed_100_per_slice_idempotently() {
    let service = service(json!({}));
    let pods: Vec<Arc<Pod>> = (0..150).map(|index| pod(index, true)).collect();
    let slices = created(&run(&service, &[], &pods));
    let sizes: Vec<usize> = slices.iter().map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len)).collect();
    assert_eq!(sizes, [100, 50]);
    assert!(run(&service, &slices, &pods).ops.is_empty());
    // Removing a pod updates only its slice. A new pod goes into the slice that has room.
    assert_eq!(writes(&run(&service, &slices, &pods[..149])), ["update endpointslices/web-0"]);
    let more: Vec<Arc<Pod>> = (0..151).map(|index| pod(index, true)).collect();
    assert_eq!(writes(&run(&service, &slices, &more)), ["update endpointslices/web-1"]);
}

#[test]
fn no_pods_leave_one_empty_slice() {
    let service = service(json!({}));
    let slices = created(&run(&service, &[], &[]));
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0].label(SERVICE_NAME), Some("web"));
    assert!(run(&service, &slices, &[]).ops.is_empty());
    let filled = run(&service, &slices, &[pod(1, true)]);
    assert_eq!(writes(&filled), ["update endpointslices/web-0"]);
    let full: EndpointSlice = crate::testing::written(&filled.ops[0]);
    assert_eq!(full.ports.as_ref().expect("one")[0].port, Some(8080));
    let emptied: EndpointSlice = crate::testing::written(&run(&service, &[Arc::new(full)], &[]).ops[0]);
    assert_eq!((emptied.name(), &emptied.ports), ("web-0", &None));
}

fn check(spec: Value, ready: bool, deleting: bool, expected: (bool, bool, bool)) {
    let mut pod = (*pod(1, ready)).clone();
    if deleting {
        pod.metadata.deletion_timestamp = Some(crate::meta::time(crate::testing::at(1)));
    }
    let slices = created(&run(&service(spec), &[], &[Arc::new(pod)]));
    let conditions = slices[0].endpoints.as_ref().expect("one")[0].conditions.clone().expect("always");
    let all = (conditions.ready, conditions.serving, conditions.terminating);
    assert_eq!(all, (Some(expected.0), Some(expected.1), Some(expected.2)));
}

#[test]
fn conditions_of_an_endpoint() {
    check(json!({}), true, false, (true, true, false));
    check(json!({}), false, false, (false, false, false));
    check(json!({}), true, true, (false, true, true));
    check(json!({"publishNotReadyAddresses": true}), false, false, (true, false, false));
    check(json!({"publishNotReadyAddresses": true}), true, true, (true, true, true));
}

#[test]
fn hints_follow_the_traffic_distribution() {
    let node: Node = object(json!({"metadata": {"name": "n", "labels": {ZONE: "east"}}}));
    let node = Arc::new(node);
    let check = |distribution: Value, ready: bool, expected: Value| {
        let mut pod = (*pod(1, ready)).clone();
        pod.spec.get_or_insert_default().node_name = Some("n".into());
        let service = service(json!({"trafficDistribution": distribution}));
        let (service, pods) = (&service, &[Arc::new(pod)]);
        let node = &|_: &str| Some(node.clone());
        let observed =
            Observed { max_endpoints: 100, was_auto: false, service, slices: &[], pods, node, nodes: &Vec::new };
        let endpoint = &created(&plan(&observed))[0].endpoints.as_ref().expect("one")[0].clone();
        assert_eq!(serde_json::to_value(&endpoint.hints).expect("plain data"), expected, "{distribution}");
    };
    let zone = json!({"forZones": [{"name": "east"}]});
    check(Value::Null, true, Value::Null);
    check(json!("PreferClose"), true, zone.clone());
    check(json!("PreferSameZone"), true, zone);
    check(json!("PreferSameZone"), false, Value::Null);
    let both = json!({"forZones": [{"name": "east"}], "forNodes": [{"name": "n"}]});
    check(json!("PreferSameNode"), true, both);
}

#[test]
fn headless_services_are_marked() {
    let slices = created(&run(&service(json!({"clusterIP": "None"})), &[], &[]));
    assert_eq!(slices[0].label(HEADLESS_LABEL), Some(""));
}

#[test]
fn a_pod_whose_node_is_gone_is_no_endpoint() {
    for (publishes, expected) in [(false, 0), (true, 1)] {
        let (service, pods) = (&service(json!({"publishNotReadyAddresses": publishes})), &[pod(1, true)]);
        let plan = plan(&Observed { node: &|_| None, ..observed(service, &[], pods) });
        assert_eq!(plan.events.iter().any(|event| event.message.contains("skipping Pod p1")), !publishes);
        let slices = created(&plan);
        assert_eq!(slices[0].endpoints.iter().flatten().count(), expected);
    }
}

#[test]
fn a_write_records_its_trigger_time() {
    let mut service = service(json!({}));
    service.metadata.creation_timestamp = Some(crate::meta::time(crate::testing::at(60)));
    let mut slices = Vec::new();
    let mut after = |pods: &[Arc<Pod>]| {
        let written: EndpointSlice = crate::testing::written(run(&service, &slices, pods).ops.first()?);
        slices = vec![Arc::new(written)];
        Some(slices[0].annotation(service_pods::TRIGGER_TIME_ANNOTATION).unwrap_or_default().to_owned())
    };
    assert_eq!(after(&[pod(1, false)]).as_deref(), Some("1970-01-01T00:01:00Z"));
    assert_eq!(after(&[pod(1, true)]).as_deref(), Some("1970-01-01T00:00:00Z"));
    assert_eq!(after(&[pod(1, true)]), None);
    assert_eq!(after(&[]).as_deref(), Some(""));
}

#[test]
fn what_another_service_has_left_is_replaced() {
    let (mut service, pods) = (service(json!({})), [pod(1, true)]);
    let slices = created(&run(&service, &[], &pods));
    service.metadata.uid = Some("anew".into());
    assert_eq!(writes(&run(&service, &slices, &pods)), ["create endpointslices/web-", "delete endpointslices/web-0"]);
}

#[test]
fn slices_are_as_small_as_asked_and_their_turnover_is_counted() {
    let (service, pods) = (&service(json!({})), &Vec::from_iter((0..6).map(|index| pod(index, true))));
    let first = Observed {
        service,
        slices: &[],
        pods: &pods[..5],
        node: &|_| Some(Arc::default()),
        nodes: &Vec::new,
        max_endpoints: 2,
        was_auto: false,
    };
    let slices = &created(&plan(&first));
    assert_eq!(slices.len(), 3);
    let next = plan(&Observed { slices, pods: &pods[2..], ..first });
    assert_eq!(next.samples[..2], [SLICE_ADDED.of(1), SLICE_REMOVED.of(2)]);
}

#[test]
fn a_service_that_a_finalizer_holds_is_kept_current_without_new_slices() {
    let mut service = service(json!({}));
    let slices = created(&run(&service, &[], &[pod(1, true)]));
    service.metadata.deletion_timestamp = Some(crate::meta::time(crate::testing::at(1)));
    assert_eq!(writes(&run(&service, &slices, &[pod(1, false)])), ["update endpointslices/web-0"]);
    assert!(run(&service, &[], &[pod(1, true)]).ops.is_empty());
}

#[test]
fn only_the_end_of_the_topology_mode_is_warned_of() {
    let (plain, pods) = (service(json!({})), [pod(1, true)]);
    let slices = created(&run(&service(json!({"trafficDistribution": "PreferSameNode"})), &[], &pods));
    for was_auto in [false, true] {
        let plan = plan(&Observed { was_auto, ..observed(&plain, &slices, &pods) });
        assert_eq!((plan.ops.len(), plan.events.len()), (1, usize::from(was_auto)));
    }
}

#[test]
fn an_empty_zone_is_no_hint() {
    assert_eq!(hints(&service(json!({"trafficDistribution": "PreferSameZone"})), None, Some("")), None);
}

#[test]
fn each_family_has_its_own_write_sequence() {
    let slices = created(&run(&service(json!({})), &[], &[pod(1, true)]));
    let plan = run(&service(json!({"ipFamilies": ["IPv4", "IPv6"]})), &slices, &[pod(1, false)]);
    assert_eq!(Vec::from_iter(plan.ops.iter().map(|op| (op.sequence, op.is_create()))), [(0, false), (1, true)]);
}
