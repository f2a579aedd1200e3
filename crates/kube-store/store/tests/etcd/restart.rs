//! A store recovers all its data from the checkpoint and the WAL after `kill -9`.

use etcd_client::{Client, GetOptions, MemberAddOptions, PutOptions, Txn, TxnOp, WatchOptions};
use tokio::task::JoinSet;

use crate::harness::{Server, free_port};

const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 1 << 10;
const PER_TXN: usize = 100;
const WRITERS: usize = 8;
/// Keys per read: about a megabyte.
const PAGE: usize = 1_000;

fn key(n: usize) -> String {
    format!("/registry/objects/{n:06}")
}

fn value(n: usize) -> Vec<u8> {
    n.to_le_bytes().repeat(VALUE_BYTES / size_of::<usize>())
}

/// Writes this writer's share of the transactions.
async fn write(mut client: Client, writer: usize) {
    for first in (0..KEYS).step_by(PER_TXN).skip(writer).step_by(WRITERS) {
        let puts: Vec<TxnOp> = (first..first + PER_TXN).map(|n| TxnOp::put(key(n), value(n), None)).collect();
        client.txn(Txn::new().and_then(puts)).await.expect("a plain transaction");
    }
}

async fn assert_complete(client: &mut Client) {
    for first in (0..KEYS).step_by(PAGE) {
        let page = GetOptions::new().with_range(key(first + PAGE));
        let found = client.get(key(first), Some(page)).await.expect("readable");
        assert_eq!(found.kvs().len(), PAGE, "from key {first} on");
        for (n, kv) in (first..).zip(found.kvs()) {
            assert_eq!((kv.key(), kv.value()), (key(n).as_bytes(), &value(n)[..]));
        }
    }
}

fn peak_kib(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux reports it");
    peak.trim_end_matches("kB").trim().parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_thousand_keys_survive_a_kill_within_the_same_memory() {
    // A thousand transactions: first with some checkpoints and a rest that only the log has, then with the log alone.
    for snapshot_count in ["300", "100000"] {
        let mut server = Server::start(&["--snapshot-count", snapshot_count]);
        let mut client = server.client().await;
        // The log begins with membership changes.
        let learner = Some(MemberAddOptions::new().with_is_learner());
        let added = client.member_add([format!("http://127.0.0.1:{}", free_port())], learner).await.expect("added");
        client.member_remove(added.member().expect("the learner").id()).await.expect("removed");
        let mut writers: JoinSet<()> = (0..WRITERS).map(|writer| write(client.clone(), writer)).collect();
        while let Some(written) = writers.join_next().await {
            written.expect("not cancelled");
        }
        let running = peak_kib(&server);
        server.kill();
        server.restart();
        assert_complete(&mut server.client().await).await;
        let restarted = peak_kib(&server);
        assert!(restarted * 10 < running * 14, "{running} KiB before the kill, {restarted} KiB after it");
    }
}

#[tokio::test]
async fn a_revision_bump_loses_only_history_and_survives_a_kill() {
    let mut server = Server::start(&[]);
    let mut client = server.client().await;
    let lease = client.lease_grant(600, None).await.expect("granted").id();
    client.put("kept", "old", None).await.expect("written");
    client.put("kept", "new", Some(PutOptions::new().with_lease(lease))).await.expect("written");
    let mut revisions = Vec::new();
    for flag in ["--bump-revision-on-start", "--bump-revision-on-start=false"] {
        server.kill();
        server.add_flags(&[flag]);
        server.restart();
        let mut client = server.client().await;
        let found = client.get("kept", None).await.expect("readable");
        let (kv, revision) = (&found.kvs()[0], found.header().expect("a header").revision());
        assert_eq!((kv.value(), kv.mod_revision(), kv.lease()), (&b"new"[..], 3, lease));
        client.put("kept/later", "", None).await.expect("written");
        let from = WatchOptions::new().with_start_revision(1_000);
        let mut watch = client.watch("kept", Some(from)).await.expect("opened");
        assert!(watch.message().await.expect("open").expect("a response").created());
        revisions.push((revision, watch.message().await.expect("open").expect("a response").compact_revision()));
    }
    let (bumped, _) = revisions[0];
    assert!(bumped > 1 << 32);
    assert_eq!(revisions, [(bumped, bumped), (bumped + 1, bumped)]);
}
