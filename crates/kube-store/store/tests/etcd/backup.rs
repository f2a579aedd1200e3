//! Restoring this store's snapshots in etcd, and etcd's snapshots in this store.

use std::fs;
use std::process::Command;

use etcd_client::Client;

use crate::etcdctl::etcdctl;
use crate::harness::Server;
use crate::real_etcd::Etcd;

/// The queries to compare. They cover keys with their revisions, past revisions, users and leases.
const QUESTIONS: [&str; 6] = [
    "get --prefix k -w fields",
    "get --prefix k --rev 1200 -w fields",
    "get gone",
    "user get ann",
    "role get app",
    "lease list",
];

/// Runs etcdctl and returns what it prints.
fn say(mut command: Command, line: &str) -> String {
    let output = command.env("ETCDCTL_API", "3").args(line.split(' ')).output().expect("installed");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "etcdctl {line}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// Returns the output of the queries, without the cluster ID, member ID and term.
fn answers(etcdctl: impl Fn() -> Command) -> Vec<String> {
    let is_own = |line: &&str| ["ClusterID", "MemberID", "RaftTerm"].iter().any(|own| line.contains(own));
    let said = QUESTIONS.map(|line| say(etcdctl(), line));
    said.iter().flat_map(|said| said.lines()).filter(|line| !is_own(line)).map(str::to_owned).collect()
}

async fn fill(etcdctl: impl Fn() -> Command, mut client: Client) {
    for line in [
        "user add ann:pw",
        "role add app",
        "role grant-permission app --prefix read k",
        "user grant-role ann app",
        "put gone soon",
        "del gone",
    ] {
        say(etcdctl(), line);
    }
    let lease = say(etcdctl(), "lease grant 5000");
    let lease = lease.split(' ').nth(1).expect("lease ID granted ...");
    say(etcdctl(), &format!("put --lease={lease} k/leased value"));
    for n in 0..1_500 {
        client.put(format!("k/{}", n % 700), vec![b'v'; n % 3_000], None).await.expect("a plain put");
    }
    client.compact(1_000, None).await.expect("in the past");
}

#[tokio::test]
async fn etcd_restores_what_is_saved_here() {
    let server = Server::start(&["--bcrypt-cost", "4"]);
    fill(|| etcdctl(&server), server.client().await).await;
    let (saved, restored) = (server.path("saved").display().to_string(), server.path("restored"));
    say(etcdctl(&server), &format!("snapshot save {saved}"));
    let status = say(Command::new("etcdctl"), &format!("snapshot status {saved} -w json"));
    assert!(status.contains(r#""revision":1504,"#), "{status}");
    say(Command::new("etcdctl"), &format!("snapshot restore {saved} --data-dir {}", restored.display()));
    let etcd = Etcd::start(&restored, &[]);
    assert_eq!(answers(|| etcd.etcdctl()), answers(|| etcdctl(&server)));
}

#[tokio::test]
async fn an_etcd_snapshot_is_restored_here() {
    const HASH_BYTES: usize = 32;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let etcd = Etcd::start(&dir.path().join("data"), &["--bcrypt-cost", "4"]);
    fill(|| etcd.etcdctl(), etcd.client().await).await;
    let saved = dir.path().join("saved");
    say(etcd.etcdctl(), &format!("snapshot save {}", saved.display()));
    let check = |flags: &[&str]| {
        let mut server = Server::new(&["--bcrypt-cost", "4"]);
        let restored = server.command().arg("restore").arg(&saved).args(flags).output().expect("runs");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        server.restart();
        assert_eq!(answers(|| etcdctl(&server)), answers(|| etcd.etcdctl()));
    };
    check(&[]);
    // Without the hash, the file is the database as etcd keeps it in its data directory.
    let bytes = fs::read(&saved).expect("just written");
    fs::write(&saved, &bytes[..bytes.len() - HASH_BYTES]).expect("writable");
    check(&["--skip-hash-check"]);
}
