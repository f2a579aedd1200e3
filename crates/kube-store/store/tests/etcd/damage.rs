//! Data directories that are incomplete or belong to another member are rejected, with advice on how to recover.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use redb::{Database, ReadableTable, TableDefinition};
use tokio::time::timeout;

use crate::cluster::{Cluster, put_with_retry, value};
use crate::harness::{DEADLINE, Server};

/// Starts the server on its existing data, and checks that it exits with this message.
fn check(server: &Server, words: &str) {
    let output = server.command().output().expect("runs");
    assert!(!output.status.success(), "{words}");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(said.contains(words), "{words:?} is not in {said}");
}

/// Returns a killed member that has some keys and ran with this `--snapshot-count`.
async fn left_behind(snapshot_count: &str) -> Server {
    let mut server = Server::start(&["--snapshot-count", snapshot_count]);
    let mut client = server.client().await;
    for n in 0..100 {
        client.put(n.to_string(), "value", None).await.expect("a plain put");
    }
    server.kill();
    server
}

fn segments(wal: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(wal).expect("a log").map(|file| file.expect("readable").path());
    let mut segments: Vec<PathBuf> = files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect();
    segments.sort();
    segments
}

#[tokio::test]
async fn a_missing_wal_is_detected_before_the_first_checkpoint() {
    let server = left_behind("10000").await;
    let wal = server.path("data/member/wal");
    for path in fs::read_dir(&wal).expect("a log") {
        fs::remove_file(path.expect("readable").path()).expect("removable");
    }
    check(&server, "contains a checkpoint, but there is no WAL");
    fs::remove_dir(&wal).expect("empty");
    check(&server, "contains a checkpoint, but there is no WAL");
}

#[tokio::test]
async fn a_log_that_ends_before_its_checkpoint_is_damaged() {
    let server = left_behind("20").await;
    let last = segments(&server.path("data/member/wal")).pop().expect("a segment");
    let file = fs::OpenOptions::new().write(true).open(&last).expect("writable");
    let length = file.metadata().expect("open").len();
    // Zero everything after the segment header.
    const HEAD_BYTES: u64 = 4 << 10;
    let zeros = vec![0; usize::try_from(length - HEAD_BYTES).expect("16 MiB")];
    file.write_all_at(&zeros, HEAD_BYTES).expect("writable");
    check(&server, "is corrupt: it ends at entry");
}

/// Returns a snapshot file of a store with one value.
async fn snapshot_of(value: &str) -> (tempfile::TempDir, PathBuf) {
    let server = Server::start(&[]);
    let mut client = server.client().await;
    client.put("key", value, None).await.expect("a plain put");
    let mut stream = client.snapshot().await.expect("a stream");
    let mut bytes = Vec::new();
    while let Some(piece) = stream.message().await.expect("no error") {
        bytes.extend_from_slice(piece.blob());
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("snapshot");
    fs::write(&file, bytes).expect("writable");
    (dir, file)
}

/// Restores the members and starts them.
async fn restored(files: [&PathBuf; 3], damage: impl FnOnce(&mut Server)) -> Cluster {
    let mut cluster = Cluster::new(&[]);
    for (server, file) in cluster.servers.iter().zip(files) {
        let restored = server.command().arg("restore").arg(file).output().expect("runs");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    }
    damage(&mut cluster.servers[2]);
    cluster.servers.iter_mut().for_each(Server::launch);
    cluster
}

/// The member's files pass every integrity check, but its data differs from its peers'.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_other_data_does_not_serve() {
    const RECORDS: TableDefinition<(i64, i64, u32), &[u8]> = TableDefinition::new("records");
    let (_dir, file) = snapshot_of("one").await;
    let damage = |server: &mut Server| {
        server.add_flags(&["--feature-gates", "InitialCorruptCheck=true"]);
        let db = Database::open(server.path("data/member/checkpoint/state.redb")).expect("nobody else has it");
        let write = db.begin_write().expect("whole");
        {
            let mut records = write.open_table(RECORDS).expect("there");
            let (key, record) = {
                let (key, record) = records.last().expect("whole").expect("a put");
                (key.value(), record.value().to_vec())
            };
            let at = record.windows(3).position(|part| part == b"one").expect("the value");
            let other = [&record[..at], b"two", &record[at + 3..]].concat();
            records.insert(key, &other[..]).expect("writable");
        }
        write.commit().expect("writable");
    };
    let mut cluster = restored([&file; 3], damage).await;
    cluster.servers[2].await_line("found data inconsistency with peers");
    assert!(!cluster.servers[2].await_end().success());
}

/// Otherwise they would form one cluster with two histories.
#[tokio::test(flavor = "multi_thread")]
async fn members_restored_from_different_snapshots_reject_each_other() {
    let (_dirs, files): (Vec<_>, Vec<_>) = [snapshot_of("one").await, snapshot_of("two").await].into_iter().unzip();
    let mut cluster = restored([&files[0], &files[0], &files[1]], |_| {}).await;
    cluster.servers[2].await_line("cluster ID mismatch");
    cluster.servers[0].await_line("ready to serve client requests");
}

/// Whether a member has recorded the incarnations of both peers.
fn has_met_all(server: &Server) -> bool {
    let record = fs::read(server.path("data/member/wal/incarnations")).expect("written at the start");
    let record: serde_json::Value = serde_json::from_slice(&record).expect("written whole");
    record["peers"].as_object().is_some_and(|peers| peers.len() == 2)
}

/// Otherwise the wiped member and the absent one would form a quorum that lacks acknowledged writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_member_is_rejected_even_after_a_full_outage() {
    const KEYS: usize = 50;
    let mut cluster = Cluster::start(&[]);
    let met = async {
        while !cluster.servers.iter().all(has_met_all) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, met).await.expect("everyone calls everyone");
    let (whole, wiped, away) = (0, 1, 2);
    cluster.servers[away].kill();
    let mut client = cluster.any().await;
    for n in 0..KEYS {
        put_with_retry(&mut client, &n.to_string(), "acknowledged").await;
    }
    cluster.servers[whole].kill();
    cluster.servers[wiped].kill();
    fs::remove_dir_all(cluster.servers[wiped].path("data")).expect("removable");

    // No peer is reachable, so it bootstraps the cluster again.
    cluster.servers[wiped].launch();
    cluster.servers[wiped].await_line("bootstrapped a new member");
    cluster.servers[away].launch();
    cluster.servers[wiped].await_line("the member's data directory is not the one that it had");
    cluster.servers[wiped].await_end();
    cluster.servers[whole].restart();
    cluster.servers[away].await_line("ready to serve client requests");
    for member in [whole, away] {
        let mut client = cluster.client(member).await;
        for n in 0..KEYS {
            let found = value(&mut client, &n.to_string(), false).await;
            assert_eq!(found.as_deref(), Some("acknowledged"), "key {n} at member {member}");
        }
    }
}

/// The WAL can be on a separate disk, for example. No other process may share its directory.
#[tokio::test]
async fn the_wal_dir_flag_moves_the_wal() {
    let mut server = Server::new(&[]);
    let wal = server.path("log");
    fs::create_dir(&wal).expect("a directory that all may read");
    server.add_flags(&["--wal-dir", wal.to_str().expect("ascii")]);
    server.restart();
    for file in fs::read_dir(&wal).expect("a directory") {
        let mode = file.and_then(|file| file.metadata()).expect("a file").permissions().mode();
        assert_eq!(mode & 0o077, 0, "others have no part in it");
    }
    server.client().await.put("key", "value", None).await.expect("a plain put");
    assert!(!segments(&wal).is_empty() && !server.path("data/member/wal").exists());
    let mut other = Server::new(&[]);
    other.add_flags(&["--wal-dir", wal.to_str().expect("ascii")]);
    check(&other, "another process uses");
    server.kill();
    server.restart();
    assert_eq!(server.client().await.get("key", None).await.expect("readable").count(), 1);
}

/// A WAL that was never truncated has everything that its member acknowledged. A checkpoint only shortens the replay.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_recovers_from_its_wal_alone() {
    let mut cluster = Cluster::new(&[]);
    let wal = cluster.servers[1].path("log");
    cluster.servers[1].add_flags(&["--wal-dir", wal.to_str().expect("ascii")]);
    cluster.servers.iter_mut().for_each(Server::launch);
    put_with_retry(&mut cluster.any().await, "key", "before").await;
    cluster.servers[1].kill();
    fs::remove_dir_all(cluster.servers[1].path("data")).expect("removable");
    cluster.servers[0].kill();
    // Without it there is no quorum.
    cluster.servers[1].restart();
    let mut client = cluster.client(1).await;
    assert_eq!(value(&mut client, "key", false).await.as_deref(), Some("before"));
    put_with_retry(&mut client, "key", "after").await;
}

#[test]
fn an_interrupted_restore_does_not_start() {
    let server = Server::new(&[]);
    fs::create_dir_all(server.path("data/member")).expect("writable");
    fs::write(server.path("data/member/restoring"), "").expect("writable");
    check(&server, "contains an interrupted restore: remove the directory and restore again");
}

#[test]
fn etcds_data_is_not_taken_for_an_empty_directory() {
    let server = Server::new(&[]);
    fs::create_dir_all(server.path("data/member/snap")).expect("writable");
    check(&server, "contains etcd data");
    assert!(!server.path("data/member/wal").exists());
}
