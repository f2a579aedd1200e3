use host_volumes::deleted::Kept;
use local_volumes::Record;
use serde_json::json;

use super::*;

/// Returns an object, given as `KIND/NAME`, with an optional controller in the same form.
fn object(id: &str, owner: Option<&str>) -> Value {
    let reference = |id: &str| {
        let (kind, name) = id.split_once('/').expect("KIND/NAME");
        let version = match kind {
            "StatefulSet" | "Deployment" | "ReplicaSet" | "ControllerRevision" => "apps/v1",
            "Database" | "Unserved" => "example.com/v1",
            _ => "v1",
        };
        let kind = if kind == "PVC" { PVC.1 } else { kind };
        json!({"apiVersion": version, "kind": kind, "name": name, "uid": "old", "controller": true})
    };
    let own = reference(id);
    let spec = match text(&own["kind"]) {
        "StatefulSet" => json!({"replicas": 2, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}),
        "PersistentVolumeClaim" => json!({"volumeName": format!("pv-{}", text(&own["name"]))}),
        _ => json!({}),
    };
    let metadata = json!({"name": own["name"], "uid": "old", "ownerReferences": Vec::from_iter(owner.map(reference))});
    json!({"apiVersion": own["apiVersion"], "kind": own["kind"], "metadata": metadata, "spec": spec})
}

/// Parses `KIND/NAME[<OWNER] ...`.
fn objects(list: &str) -> impl Iterator<Item = Value> {
    list.split_whitespace().map(|it| it.split_once('<').map_or(object(it, None), |(id, owner)| object(id, Some(owner))))
}

/// Plans with a kept volume for each PVC name in `kept`.
fn planned(saved: &str, existing: Vec<Value>, kept: &[&str], options: Options) -> Plan {
    let volume = |claim: &&str| {
        let record = Record { claim: format!("shop/{claim}"), ..Record::from_path(format!("/v/pv-{claim}")) };
        Volume::kept(Kept { record, node: "n".into(), deleted_at: Timestamp::UNIX_EPOCH, bytes: 0 })
    };
    let resource = |object: Value| {
        let [api_version, kind] = ["apiVersion", "kind"].map(|field| text(&object[field]).to_owned());
        ((api_version.clone(), kind), Resource { api_version, plural: String::new(), is_namespaced: true })
    };
    let cluster = Cluster {
        resources: objects(saved).filter(|object| object["kind"] != "Unserved").map(resource).collect(),
        existing: existing.into_iter().map(|object| (Id::of(&object), object)).collect(),
        volumes: kept.iter().map(volume).collect(),
        ..Cluster::default()
    };
    let saved = objects(saved).map(|object| Saved { object, origin: Origin::Backup }).collect();
    plan(saved, &cluster, &Options { namespace: "shop".into(), ..options })
}

/// Lists each step's action and name, and the volume that it reserves.
fn summary(plan: &Plan) -> String {
    let step = |step: &Step| {
        let volume = String::from_iter(step.volume.iter().map(|volume| format!("={}", volume.name)));
        format!("{:?} {}{volume}", step.action, step.id.name)
    };
    Vec::from_iter(plan.steps.iter().map(step)).join(", ")
}

#[test]
fn data_comes_before_operators_and_owners_before_dependents() {
    let saved = "ReplicaSet/rs<Deployment/web Deployment/web StatefulSet/db<Database/pg Pod/db-0<StatefulSet/db \
        Database/pg PVC/data-db-0<Database/pg Secret/login<Database/pg ResourceQuota/quota Namespace/shop";
    let plan = planned(saved, Vec::new(), &["data-db-0"], Options::default());
    let expected = "Create shop, Create quota, Create data-db-0=pv-data-db-0, Create login, Create pg, Create web, Create rs, Create db";
    assert_eq!((summary(&plan).as_str(), plan.generated), (expected, 1));
    assert_eq!(plan.steps[6].manifest["spec"]["replicas"], 0);
}

#[test]
fn nothing_starts_on_an_empty_volume_unasked() {
    let set = "PVC/data-db-0 StatefulSet/db ControllerRevision/v1<StatefulSet/db";
    for (saved, kept, allow_empty_volumes, expected) in [
        (set, &[][..], false, "Blocked data-db-0, Blocked db, Skip v1"),
        (set, &[], true, "Create data-db-0, Create db, Create v1"),
        (set, &["data-db-0"], true, "Create data-db-0=pv-data-db-0, Create db, Create v1"),
        ("PVC/data-db-2 StatefulSet/db", &[], false, "Blocked data-db-2, Create db"),
        ("StatefulSet/db", &["data-db-1"], false, "Blocked db"),
        ("StatefulSet/db", &["data-db-1"], true, "Create db"),
        ("PVC/x<Database/pg Database/pg Deployment/web", &[], false, "Blocked x, Blocked pg, Create web"),
        (
            "PVC/data-db-0 StatefulSet/db<Database/pg Database/pg",
            &[],
            false,
            "Blocked data-db-0, Blocked pg, Blocked db",
        ),
        ("Unserved/u Deployment/web<Unserved/u", &[], false, "Blocked u, Create web"),
        ("Database/a<Database/b Database/b<Database/a", &[], false, "Create a, Create b"),
    ] {
        let plan = planned(saved, Vec::new(), kept, Options { allow_empty_volumes, ..Options::default() });
        assert_eq!(summary(&plan), expected, "{saved} {kept:?}");
        for step in plan.steps.iter().filter(|step| step.id.is(PVC) && step.action == Action::Create) {
            assert_eq!(step.manifest["spec"]["volumeName"].as_str(), step.volume.as_ref().map(|it| &*it.name));
        }
    }
}

#[test]
fn an_existing_pvc_is_never_replaced() {
    for (volume, is_deleting, kept, expected) in [
        ("pv-data-db-0", false, &[][..], "Blocked data-db-0, Blocked db"),
        ("pv-data-db-0", false, &["data-db-0"], "Keep data-db-0=pv-data-db-0, Create db"),
        ("new", false, &["data-db-0"], "Blocked data-db-0, Blocked db"),
        ("new", false, &[], "Keep data-db-0, Create db"),
        ("pv-data-db-0", true, &[], "Blocked data-db-0, Blocked db"),
    ] {
        let mut live = object("PVC/data-db-0", None);
        live["spec"]["volumeName"] = volume.into();
        if is_deleting {
            live["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let plan = planned("PVC/data-db-0 StatefulSet/db", vec![live], kept, Options::default());
        assert_eq!(summary(&plan), expected, "{volume} {kept:?}");
        assert_eq!(plan.unused.len(), usize::from(volume == "new") * kept.len());
    }
}

#[test]
fn one_pvc_can_get_another_name_and_volume() {
    let [pvc, new_name, volume] = ["data", "old", "pv-other"].map(|name| Some(name.to_owned()));
    let options = Options { pvc, new_name, volume, ..Options::default() };
    let plan = planned("PVC/data", objects("PVC/data").collect(), &["data", "other", "unrelated"], options);
    assert_eq!(summary(&plan), "Create old=pv-other");
    assert_eq!(Vec::from_iter(plan.unused.iter().map(|volume| &volume.name)), ["pv-data"]);
}
