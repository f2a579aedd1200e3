//! A member that shuts down first responds to its requests in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use etcd_client::{Client, Error};
use nix::sys::signal::Signal;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::harness::DEADLINE;

const WRITERS: usize = 32;
/// The total number of puts before the member is stopped.
const PUTS: usize = 2_000;

/// Writes until a put fails. Returns the error message if it came from the server.
async fn write(mut client: Client, done: Arc<AtomicUsize>) -> Option<String> {
    loop {
        match client.put("k", "v", None).await {
            Ok(_) => drop(done.fetch_add(1, Relaxed)),
            Err(Error::GRpcStatus(status)) if status.message().starts_with("etcdserver: ") => {
                return Some(status.message().to_owned());
            }
            Err(_) => return None,
        }
    }
}

/// Starts writers at one member, and returns after [`PUTS`] puts have succeeded.
async fn busy(cluster: &Cluster, member: usize) -> JoinSet<Option<String>> {
    let done = Arc::new(AtomicUsize::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        writers.spawn(write(cluster.client(member).await, done.clone()));
    }
    while done.load(Relaxed) < PUTS {
        tokio::task::yield_now().await;
    }
    writers
}

/// The leader must keep receiving peer messages until its proposals in flight are committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_answers_requests_in_flight() {
    let mut cluster = Cluster::start(&[]);
    for _ in 0..3 {
        let leader = timeout(DEADLINE, cluster.leader()).await.expect("a leader is elected");
        let writers = busy(&cluster, leader).await;
        cluster.servers[leader].signal(Signal::SIGTERM);
        let told: Vec<String> = writers.join_all().await.into_iter().flatten().collect();
        assert_eq!(told, [""; 0], "it was told to end, and the others are there");
        assert!(cluster.servers[leader].await_end().success());
        cluster.servers[leader].restart();
    }
}

/// A removed member keeps running briefly for its peers. Its clients get "server stopped", and not a Raft error or a
/// timeout.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_rejects_its_clients() {
    let mut cluster = Cluster::start(&[]);
    let leader = timeout(DEADLINE, cluster.leader()).await.expect("a leader is elected");
    let follower = (leader + 1) % 3;
    let mut last = cluster.client((leader + 2) % 3).await;
    for removed in [leader, follower] {
        let writers = busy(&cluster, removed).await;
        let id = cluster.client(removed).await.status().await.expect("up").header().expect("always").member_id();
        timeout(DEADLINE, async { while last.member_remove(id).await.is_err() {} }).await.expect("removed");
        let told: Vec<String> = writers.join_all().await.into_iter().flatten().collect();
        assert!(told.iter().all(|words| words == "etcdserver: server stopped"), "{told:?}");
        assert!(cluster.servers[removed].await_end().success(), "a removed member is done, it has not failed");
    }
}
