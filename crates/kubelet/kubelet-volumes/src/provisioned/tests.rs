use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use local_volumes::Record;

use super::capacity::Limits;
use super::records::Records;

fn limits() -> Limits {
    Limits { root: "/".into(), eviction: Default::default() }
}

/// Returns a node with one volume that holds a file.
fn node() -> (tempfile::TempDir, Records, Record) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (records, mut record) = (Records(dir.path().join("kubelet")), Record::from_path(dir.path().join("disk/pvc-1")));
    (record.uid, record.node) = ("u".into(), "n".into());
    records.prepare(&record, false, None, &limits()).expect("created");
    fs::write(record.path.join("rows"), "1").expect("writable");
    (dir, records, record)
}

#[test]
fn a_vanished_directory_is_not_created_again() {
    let (dir, records, record) = node();
    fs::rename(dir.path().join("disk"), dir.path().join("unmounted")).expect("moved");
    let reinstalled = Records(dir.path().join("empty"));
    for (records, has_existed) in [(&records, false), (&reinstalled, true)] {
        assert!(records.prepare(&record, has_existed, None, &limits()).expect_err("refused").contains("is missing"));
    }
    assert!(!record.path.exists());
    assert_eq!(records.delete(&record), Ok(false), "data on an unmounted disk does not count as deleted");
}

#[test]
fn a_directory_that_another_cluster_has_used_since_is_not_deleted() {
    let (dir, records, record) = node();
    let (other_node, mut adopted) = (Records(dir.path().join("other")), record.clone());
    adopted.uid = "w".into();
    other_node.prepare(&adopted, true, None, &limits()).expect("adopted");
    assert_eq!(records.delete(&record), Ok(false));
    records.clear_pv_uid(record.clone()).expect("saved");
    assert!(record.path.join("rows").exists());
    assert_eq!(other_node.delete(&adopted), Ok(true));
    assert!(!record.path.exists() && other_node.all().is_empty());
}

#[test]
fn a_reset_node_recovers_only_its_own_records() {
    let (dir, _, record) = node();
    let reset = Records(dir.path().join("empty"));
    for (name, expected) in [("other", vec![]), ("n", vec![record])] {
        reset.restore_from_copies(&dir.path().join("disk"), name).expect("read");
        assert_eq!(reset.all(), expected);
    }
}

#[test]
fn records_of_format_versions_1_and_2_are_migrated() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (records, old) = (Records(dir.path().into()), dir.path().join("provisioned"));
    fs::create_dir(&old).expect("writable");
    fs::write(old.join("pvc-1"), "/data/pvc-1").and(fs::write(old.join("pvc-2"), "/etc")).expect("writable");
    assert!(records.has_record("/data/pvc-1".as_ref()));
    records.migrate("n").expect("migrated");
    let [record] = &records.all()[..] else { panic!("one record is valid") };
    assert_eq!((record.path.to_str(), &*record.uid), (Some("/data/pvc-1"), ""));
    assert!(record.legacy_created.is_some() && !old.join("pvc-1").exists());
}

#[test]
fn only_a_dedicated_parent_is_closed_to_other_users() {
    let (dir, records, record) = node();
    let disk = dir.path().join("disk");
    for (neighbor, expected) in [("lost+found", 0o750), ("www", 0o755)] {
        fs::create_dir(disk.join(neighbor)).expect("writable");
        fs::set_permissions(&disk, fs::Permissions::from_mode(0o755)).expect("its owner");
        records.prepare(&record, true, None, &limits()).expect("present");
        assert_eq!(disk.metadata().expect("present").permissions().mode() & 0o777, expected);
    }
}

#[test]
fn a_limited_pv_never_gets_a_directory() {
    let (_dir, records, mut record) = node();
    record.is_limited = true;
    assert!(records.prepare(&record, true, None, &limits()).expect_err("refused").contains("image file"));
}

#[test]
fn a_moved_volume_is_refused_also_after_its_deletion_and_a_reset() {
    let (dir, records, current) = node();
    let annotations = serde_json::json!({api::volumes::PROVISIONED_BY: api::volumes::LOCAL});
    let restored = serde_json::json!({"metadata": {"name": "pvc-1", "uid": "u", "annotations": annotations},
        "spec": {"local": {"path": current.path}}});
    let (restored, mut stale) = (serde_json::from_value(restored).expect("a PV"), current.clone());
    assert_eq!(records.merge_with_stored(current.clone(), &restored).as_ref(), Ok(&current));
    stale.moved_to = Some(local_volumes::MoveDestination { volume: "pvc-2".into(), node: "b".into() });
    records.save(&stale).expect("saved");
    let check = || {
        for records in [&records, &Records(dir.path().join("reset"))] {
            assert!(
                records.merge_with_stored(current.clone(), &restored).expect_err("refused").contains("adopt pvc-2")
            );
        }
    };
    check();
    assert_eq!(records.delete(&stale), Ok(true));
    assert!(!stale.path.exists() && records.all().iter().all(Record::is_tombstone));
    check();
}
