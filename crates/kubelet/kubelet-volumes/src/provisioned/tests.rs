use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use local_volumes::Record;
use local_volumes::deleted::DEFAULT_RETENTION as DAY;
use local_volumes::deleted_dir::{self, Folder, State};

use super::capacity::Limits;
use super::records::Records;
use super::{deleted, image_file};
use crate::scratch::Scratch;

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
    assert_eq!(records.delete(&record, DAY), Ok(false), "data on an unmounted disk does not count as deleted");
}

#[test]
fn a_directory_that_another_cluster_has_used_since_is_not_deleted() {
    let (dir, records, record) = node();
    let (other_node, mut adopted) = (Records(dir.path().join("other")), record.clone());
    adopted.uid = "w".into();
    other_node.prepare(&adopted, true, None, &limits()).expect("adopted");
    assert_eq!(records.delete(&record, DAY), Ok(false));
    records.clear_pv_uid(record.clone()).expect("saved");
    assert!(record.path.join("rows").exists());
    assert_eq!(other_node.delete(&adopted, DAY), Ok(true));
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
    assert_eq!(records.delete(&stale, DAY), Ok(true));
    assert!(!stale.path.exists() && records.all().iter().all(Record::is_tombstone));
    assert_eq!(records.undelete(&current), Ok(false), "a stale copy does not return by itself");
    check();
}

/// Returns the names and states of the deleted volumes of a directory.
fn deleted_in(parent: &Path) -> Vec<(String, State)> {
    let mut entries = deleted_dir::entries(parent).expect("readable");
    entries.sort_by_key(|entry| entry.dir.clone());
    entries.iter().map(|entry| (entry.record.name().to_owned(), entry.state)).collect()
}

#[test]
fn a_deleted_volume_comes_back_and_its_old_pv_cannot_delete_it_again() {
    let (dir, records, record) = node();
    let disk = dir.path().join("disk");
    assert_eq!(records.delete(&record, DAY), Ok(true));
    assert!(!record.path.exists() && records.all().is_empty() && records.volume_directories().contains(&disk));
    assert_eq!(disk.join(".deleted").metadata().expect("present").permissions().mode() & 0o777, 0o700);
    assert_eq!([records.undelete(&record), records.undelete(&record)], [Ok(true), Ok(false)]);
    assert_eq!(records.delete(&record, DAY), Ok(false));
    assert!(record.path.join("rows").exists() && deleted_in(&disk).is_empty());
    assert!(records.get("pvc-1").is_some_and(|it| it.uid.is_empty() && it.deletion.is_some()));
}

#[test]
fn a_retention_of_zero_keeps_nothing() {
    let (dir, records, record) = node();
    assert_eq!(records.delete(&record, Duration::ZERO), Ok(true));
    assert_eq!(Vec::from_iter(dir.path().join("disk").read_dir().expect("readable")).len(), 1, "only .records");
}

#[test]
fn an_interrupted_deletion_is_finished_with_the_data_kept() {
    for has_renamed in [false, true] {
        let (dir, records, record) = node();
        let entry = dir.path().join("disk/.deleted/pvc-1");
        deleted::keep(&records.0, &record, DAY).expect("kept");
        if !has_renamed {
            fs::rename(entry.join("data"), &record.path).and(fs::write(entry.join("record"), "{")).expect("writable");
        }
        assert_eq!(records.delete(&record, DAY), Ok(true));
        assert!(entry.join("data/rows").exists() && !record.path.exists() && records.all().is_empty());
    }
}

#[test]
fn a_partly_purged_volume_never_comes_back() {
    let (dir, records, record) = node();
    let disk = dir.path().join("disk");
    records.delete(&record, DAY).expect("kept");
    let folder = Folder::lock(&disk).expect("present");
    folder.purge(&folder.get("pvc-1").expect("kept"), |_| Err(std::io::Error::other("crash"))).expect_err("failed");
    drop(folder);
    assert_eq!(records.undelete(&record), Ok(false));
    deleted::expire(&records.0, &disk, "n").expect("writable");
    assert_eq!(deleted_in(&disk), []);
}

#[test]
fn a_volume_expires_by_its_counted_age_and_not_by_its_date() {
    let record = |time: &str| format!(r#"{{"path":"/disk/pvc-1","node":"n","deletion":{{"time":"{time}"}}}}"#);
    for (text, age, is_kept) in [
        (record("1999-01-01T00:00:00Z"), r#"{"seconds":85000,"uptime":0}"#, true),
        (record("2999-01-01T00:00:00Z"), r#"{"seconds":86400,"uptime":999999999}"#, false),
        ("damaged".to_owned(), "damaged", true),
    ] {
        let (dir, records, record) = node();
        let (disk, entry) = (dir.path().join("disk"), dir.path().join("disk/.deleted/pvc-1"));
        records.delete(&record, DAY).expect("kept");
        fs::write(entry.join("record"), &text).and(fs::write(entry.join("age-n"), age)).expect("writable");
        deleted::expire(&records.0, &disk, "n").expect("writable");
        assert_eq!(entry.join("data/rows").exists(), is_kept, "{text}");
    }
}

#[test]
fn as_root_a_new_volume_purges_only_what_it_needs_and_only_on_its_disk() {
    const MIB: u64 = 1 << 20;
    let scratch = Scratch::new();
    let (records, [disk, other]) = (Records(scratch.dir("kubelet")), ["disk", "other"].map(|name| scratch.dir(name)));
    let limits = Limits { root: records.0.clone(), eviction: Default::default() };
    for dir in [&disk, &other] {
        crate::directory::ensure_tmpfs(dir, Some(100 << 20)).expect("the test runs as root");
    }
    for path in [other.join("pvc-0"), disk.join("pvc-3"), disk.join("pvc-2"), disk.join("pvc-1")] {
        let record = Record { uid: "u".into(), node: "n".into(), ..Record::from_path(path) };
        records.prepare(&record, false, None, &limits).expect("created");
        fs::write(record.path.join("rows"), vec![1; 25 << 20]).expect("writable");
        assert_eq!(records.delete(&record, DAY), Ok(true));
    }
    assert_eq!(limits.free_space(&disk).map(|[bytes, _]| bytes / MIB), Ok(98));
    let create = |size| image_file::create(&limits, &disk.join("pvc-4"), &disk.join(".pvc-4"), size * MIB, None);
    assert!(create(100).expect_err("too large").contains("room for only"));
    assert_eq!(deleted_in(&disk).len(), 3);
    create(40).expect("room was made");
    assert_eq!(deleted_in(&disk), ["pvc-1", "pvc-2"].map(|name| (name.to_owned(), State::Kept)));
    assert_eq!(deleted_in(&other).len(), 1);
}

#[test]
fn as_root_a_volume_is_deleted_on_a_full_disk() {
    let scratch = Scratch::new();
    let (records, disk) = (Records(scratch.dir("kubelet")), scratch.dir("disk"));
    crate::directory::ensure_tmpfs(&disk, Some(4 << 20)).expect("the test runs as root");
    let [older, newer, last] = ["pvc-1", "pvc-2", "pvc-3"].map(|name| {
        let record = Record { uid: "u".into(), node: "n".into(), ..Record::from_path(disk.join(name)) };
        records.prepare(&record, false, None, &limits()).expect("created");
        fs::write(record.path.join("rows"), vec![1; 1 << 20]).expect("writable");
        record
    });
    let fill = || fs::write(disk.join("filler"), vec![1; 4 << 20]).expect_err("the disk is full");
    records.delete(&older, DAY).expect("kept");
    fill();
    records.delete(&newer, DAY).expect_err("the older volume has to go first");
    assert_eq!(records.delete(&newer, DAY), Ok(true));
    assert_eq!(deleted_in(&disk), [("pvc-2".to_owned(), State::Kept)]);
    assert_eq!(records.undelete(&newer), Ok(true));
    fill();
    assert_eq!(records.delete(&last, DAY), Ok(true));
    assert!(!last.path.exists() && deleted_in(&disk).iter().all(|(_, state)| *state == State::Empty));
}
