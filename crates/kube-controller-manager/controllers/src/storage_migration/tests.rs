use super::*;
use crate::plan::Verb;
use crate::testing::{at, line, object, written};

fn migration(name: &str, created: i64) -> Migration {
    let metadata = json!({"name": name, "creationTimestamp": at(created).to_string()});
    object(json!({"metadata": metadata, "spec": {"resource": {"group": "a.io", "resource": "things"}}}))
}

fn crd() -> Value {
    json!({"metadata": {"name": "things.a.io", "generation": 2, "resourceVersion": "5"},
        "spec": {"versions": [{"name": "v1", "served": true}, {"name": "v2", "served": true, "storage": true}]},
        "status": {"conditions": [{"type": "Established", "status": "True"}], "storedVersions": ["v1", "v2"]}})
}

fn plan_of(migrations: &[Migration], crd: Option<&Value>, now: i64) -> Plan {
    let Step::Plan(plan) = next_step(migrations, crd, at(now)) else { panic!("objects are being rewritten") };
    plan
}

fn apply(plan: &Plan, migration: &mut Migration, crd: &mut Value) {
    for op in &plan.ops {
        let Verb::Patch { patch, .. } = &op.verb else {
            *migration = written(op);
            continue;
        };
        assert_eq!(patch["metadata"]["resourceVersion"], "5");
        crd["status"].as_object_mut().expect("a status").extend(patch["status"].as_object().expect("a status").clone());
    }
}

fn started() -> (Migration, Value) {
    let (mut migration, mut crd) = (migration("m", 0), crd());
    apply(&plan_of(&[migration.clone()], Some(&crd), 10), &mut migration, &mut crd);
    (migration, crd)
}

#[test]
fn the_running_migration_comes_first_and_then_the_oldest() {
    let waiting = [migration("a", 2), migration("b", 1)];
    let plan = plan_of(&waiting, None, 3);
    assert_eq!(Vec::from_iter(plan.ops.iter().map(line)), ["update storageversionmigrations/b/status"]);
    let all = [migration("older", 0), written(&plan.ops[0])];
    assert!(matches!(next_step(&all, None, at(3)), Step::Rewrite(it) if it.name() == "b"));
    let finished = [written(&succeed(&all[1], None, 0, at(4)).ops[0])];
    assert!(is_finished(&finished[0]) && plan_of(&finished, None, 5).is_empty());
}

#[test]
fn api_servers_get_time_to_notice_a_new_storage_version() {
    let (migration, crd) = started();
    let all = [migration];
    assert_eq!(plan_of(&all, Some(&crd), 11).requeue_after, Some(Duration::from_secs(4)));
    assert!(matches!(next_step(&all, Some(&crd), at(15)), Step::Rewrite(_)));
}

#[test]
fn stored_versions_are_reduced_only_after_a_success_on_the_same_crd() {
    let check = |change: fn(&mut Migration, &mut Value), succeeds: bool, expected: Value| {
        let (mut migration, mut crd) = started();
        change(&mut migration, &mut crd);
        let plan = match succeeds {
            true => succeed(&migration, Some(&crd), 3, at(20)),
            false => fail(&migration, Some(&crd), "denied", at(20)),
        };
        apply(&plan, &mut migration, &mut crd);
        assert_eq!(crd["status"]["storedVersions"], expected);
        assert_eq!(crd["status"]["conditions"][0]["type"], "Established");
        assert!(plan_of(&[migration], Some(&crd), 21).is_empty());
    };
    check(|_, _| {}, true, json!(["v2"]));
    check(|_, _| {}, false, json!(["v1", "v2"]));
    check(|_, crd| crd["metadata"]["generation"] = 4.into(), true, json!(["v1", "v2"]));
    check(|_, recreated| *recreated = crd(), true, json!(["v1", "v2"]));
    check(|migration, _| migration.metadata.name = Some("other".into()), true, json!(["v1", "v2"]));
}

#[test]
fn a_preset_checkpoint_does_not_mark_the_crd() {
    let preset = [written(&record_checkpoint(&migration("m", 0), 7).ops[0])];
    assert_eq!(plan_of(&preset, Some(&crd()), 1).ops.len(), 1);
}

#[test]
fn deleting_a_running_migration_releases_the_crd() {
    let (mut migration, mut crd) = started();
    apply(&plan_of(&[], Some(&crd), 20), &mut migration, &mut crd);
    assert_eq!(crd["status"]["conditions"][1]["reason"], "MigrationFailed");
    assert_eq!(crd["status"]["storedVersions"], json!(["v1", "v2"]));
}

#[test]
fn an_unknown_resource_fails_after_a_minute() {
    let (migration, _) = started();
    assert!(plan_unserved_resource(&migration, None, at(59)).ops.is_empty());
    assert!(is_finished(&written(&plan_unserved_resource(&migration, None, at(60)).ops[0])));
}

#[test]
fn the_same_progress_is_written_once() {
    let updated = written(&progress(&started().0, 500, Some("timeout"), at(20)).ops[0]);
    assert!(progress(&updated, 500, Some("timeout"), at(30)).is_empty());
}
