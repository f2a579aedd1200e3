//! Three members: agreement, failover, catching up by entries and by snapshot, changes of members.

use std::time::Duration;

use etcd_client::{
    Client, ConnectOptions, EventType, GetOptions, LeaseGrantOptions, MemberAddOptions, PutOptions, TlsOptions,
};
use tokio::time::timeout;

use crate::harness::{DEADLINE, Server, refusal};
use crate::setup::{get, number};

/// More entries than members keep for a lagging follower with [`KEEP_LITTLE`].
const MANY: usize = 2_000;
pub const KEEP_LITTLE: [&str; 4] = ["--snapshot-count", "1000", "--snapshot-catchup-entries", "10"];
const AT_ONCE: usize = 50;

pub struct Cluster {
    pub servers: Vec<Server>,
}

impl Cluster {
    pub fn start(flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(flags);
        cluster.servers.iter_mut().for_each(Server::launch);
        cluster.servers.iter_mut().for_each(|server| server.await_line("ready to serve client requests"));
        cluster
    }

    /// Creates the cluster without starting it.
    pub fn new(flags: &[&str]) -> Cluster {
        let mut servers: Vec<Server> = (0..3).map(|_| Server::new(flags)).collect();
        let names: Vec<String> =
            servers.iter().enumerate().map(|(n, server)| format!("m{n}={}", server.peer_url())).collect();
        let initial = names.join(",");
        for (n, server) in servers.iter_mut().enumerate() {
            server.add_flags(&["--name", &format!("m{n}"), "--initial-cluster", &initial]);
        }
        // The members share one client CA, so any client can connect to any of them.
        for n in 1..servers.len() {
            for file in ["ca.crt", "tls.crt", "tls.key"] {
                std::fs::copy(servers[0].path(file), servers[n].path(file)).expect("writable");
            }
        }
        Cluster { servers }
    }

    /// A client of one member only.
    pub async fn client(&self, n: usize) -> Client {
        self.servers[n].client().await
    }

    /// Returns a client of all running members.
    pub async fn any(&self) -> Client {
        let ca = std::fs::read(self.servers[0].path("ca.crt")).expect("written at the start");
        let tls = TlsOptions::new()
            .ca_certificate(etcd_client::Certificate::from_pem(ca))
            .domain_name("localhost")
            .identity(self.servers[0].identity());
        let urls: Vec<String> = self.servers.iter().filter(|s| s.runs()).map(Server::client_url).collect();
        Client::connect(urls, Some(ConnectOptions::new().with_tls(tls))).await.expect("valid endpoints")
    }

    pub async fn leader(&self) -> usize {
        let mut clients = Vec::new();
        for server in &self.servers {
            clients.push(server.client().await);
        }
        self.leader_from_status(&mut clients).await
    }

    /// Finds the leader from the members' status, given one client for each member.
    pub async fn leader_from_status(&self, clients: &mut [Client]) -> usize {
        for n in (0..self.servers.len()).cycle() {
            if !self.servers[n].runs() {
                continue;
            }
            let status = timeout(Duration::from_secs(2), clients[n].status()).await;
            let Ok(Ok(status)) = status else { continue };
            let header = status.header().expect("always");
            if status.leader() != 0 && status.leader() == header.member_id() {
                return n;
            }
        }
        unreachable!("the loop has no end")
    }

    pub async fn a_follower(&self) -> usize {
        let leader = timeout(DEADLINE, self.leader()).await.expect("a leader is elected");
        (leader + 1) % self.servers.len()
    }

    /// Creates a server that will join these members, without starting it.
    pub fn newcomer(&self, members: &[usize]) -> Server {
        let mut fresh = Server::new(&[]);
        for file in ["ca.crt", "tls.crt", "tls.key"] {
            std::fs::copy(self.servers[0].path(file), fresh.path(file)).expect("writable");
        }
        let others: Vec<String> = members.iter().map(|n| format!("m{n}={}", self.servers[*n].peer_url())).collect();
        let initial = format!("{},fresh={}", others.join(","), fresh.peer_url());
        fresh.add_flags(&["--name", "fresh", "--initial-cluster", &initial, "--initial-cluster-state", "existing"]);
        fresh
    }
}

/// Puts a key, and retries errors that a leader change can cause.
pub async fn put_with_retry(client: &mut Client, key: &str, value: &str) {
    let trying = async {
        while client.put(key, value, None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, trying).await.expect("a quorum takes the write");
}

pub async fn value(client: &mut Client, key: &str, serializable: bool) -> Option<String> {
    let options = if serializable { GetOptions::new().with_serializable() } else { GetOptions::new() };
    let answer = client.get(key, Some(options)).await.expect("readable");
    answer.kvs().first().map(|kv| kv.value_str().expect("text").to_owned())
}

async fn await_value(client: &mut Client, key: &str, expected: &str) {
    let waiting = async {
        while value(client, key, true).await.as_deref() != Some(expected) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("{key} does not become {expected}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_agree_and_survive_their_leader() {
    let mut cluster = Cluster::start(&[]);
    let follower = cluster.a_follower().await;
    let mut client = cluster.client(follower).await;
    // A write through a follower is immediately readable on every member, and reaches watchers.
    let mut watch = client.watch("k", None).await.expect("watchable");
    client.put("k", "one", None).await.expect("forwarded to the leader");
    for n in 0..3 {
        assert_eq!(value(&mut cluster.client(n).await, "k", false).await.as_deref(), Some("one"), "member {n}");
    }
    let event = async {
        loop {
            let response = watch.message().await.expect("open").expect("open");
            if let Some(event) = response.events().first() {
                return (event.event_type(), event.kv().expect("always").value().to_vec());
            }
        }
    };
    let event = timeout(DEADLINE, event).await.expect("the follower tells its watchers");
    assert_eq!(event, (EventType::Put, b"one".to_vec()));
    // A lease is renewed through a follower, and outlives the leader.
    let lease = client.lease_grant(60, Some(LeaseGrantOptions::new())).await.expect("granted").id();
    client.put("leased", "v", Some(PutOptions::new().with_lease(lease))).await.expect("attached");
    let (mut keeper, mut kept) = client.lease_keep_alive(lease).await.expect("a stream");
    keeper.keep_alive().await.expect("sent");
    let answer = timeout(DEADLINE, kept.message()).await.expect("in time").expect("open").expect("open");
    assert_eq!(answer.ttl(), 60);
    assert!(client.lease_time_to_live(lease, None).await.expect("known").ttl() > 50);

    let old = cluster.leader().await;
    cluster.servers[old].kill();
    let mut client = cluster.any().await;
    put_with_retry(&mut client, "k", "two").await;
    cluster.servers[old].restart();
    let mut back = cluster.client(old).await;
    assert_eq!(value(&mut back, "k", false).await.as_deref(), Some("two"));
    assert_eq!(value(&mut back, "leased", false).await.as_deref(), Some("v"));
    // Without a quorum, writes fail, but serializable reads still work.
    let alone = cluster.a_follower().await;
    for n in (0..3).filter(|n| *n != alone) {
        cluster.servers[n].kill();
    }
    let mut client = cluster.client(alone).await;
    assert_eq!(value(&mut client, "k", true).await.as_deref(), Some("two"));
    let refused = refusal(client.put("k", "three", None).await);
    assert_eq!(refused.0, i32::from(tonic::Code::Unavailable), "{refused:?}");
    // A snapshot can still be saved, because this member may have the only remaining copy.
    let mut pieces = client.snapshot().await.expect("a stream");
    let saved = timeout(DEADLINE, pieces.message()).await.expect("in time").expect("no error");
    assert!(!saved.expect("not empty").blob().is_empty());
}

/// A request that requires a leader fails promptly on a member that has none.
#[tokio::test(flavor = "multi_thread")]
async fn requests_that_require_a_leader_fail_without_one() {
    let mut cluster = Cluster::start(&[]);
    let alone = cluster.a_follower().await;
    let mut client = cluster.servers[alone].client_of_a_leader().await;
    client.put("k", "v", None).await.expect("there is a leader");
    let lease = client.lease_grant(60, None).await.expect("granted").id();
    let mut watch = client.watch("k", None).await.expect("watchable");
    let (_keeper, mut kept) = client.lease_keep_alive(lease).await.expect("a stream");
    for n in (0..3).filter(|n| *n != alone) {
        cluster.servers[n].kill();
    }
    let no_leader = (i32::from(tonic::Code::Unavailable), "etcdserver: no leader".to_owned());
    let told = async {
        loop {
            if let Err(etcd_client::Error::GRpcStatus(status)) = watch.message().await {
                return (status.code().into(), status.message().to_owned());
            }
        }
    };
    assert_eq!(timeout(DEADLINE, told).await.expect("the watch ends"), no_leader);
    assert_eq!(refusal(timeout(DEADLINE, kept.message()).await.expect("the renewals end")), no_leader);
    let here = || Some(GetOptions::new().with_serializable());
    assert_eq!(refusal(client.get("k", here()).await), no_leader);
    let undemanding = cluster.client(alone).await.get("k", here()).await;
    assert_eq!(undemanding.expect("readable").kvs()[0].value(), b"v");
}

impl Cluster {
    /// Stops a follower, and writes so much that it needs a snapshot to catch up. Returns the follower, and the final
    /// value of the keys below [`AT_ONCE`].
    pub async fn leave_one_behind(&mut self) -> (usize, String) {
        let absent = self.a_follower().await;
        self.servers[absent].kill();
        let client = self.any().await;
        for chunk in 0..MANY / AT_ONCE {
            let mut puts = tokio::task::JoinSet::new();
            for n in 0..AT_ONCE {
                let mut client = client.clone();
                puts.spawn(async move { client.put(format!("{n}"), format!("{chunk}"), None).await.map(drop) });
            }
            puts.join_all().await.into_iter().for_each(|put| put.expect("a quorum is there"));
        }
        (absent, format!("{}", MANY / AT_ONCE - 1))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lags_too_far_is_sent_a_snapshot() {
    let mut cluster = Cluster::start(&KEEP_LITTLE);
    let (absent, last) = cluster.leave_one_behind().await;
    let leader = cluster.leader().await;
    let port = cluster.servers[leader].metrics_port;
    for name in [
        "etcd_network_peer_sent_failures_total",
        "etcd_network_disconnected_peers_total",
        "etcd_network_peer_round_trip_time_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
    ] {
        let heard = async {
            while number(&get(port, "/metrics"), name) == 0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(DEADLINE, heard).await.unwrap_or_else(|_| panic!("{name} stays 0"));
    }
    cluster.servers[absent].launch();
    cluster.servers[absent].await_line("installing a snapshot");
    cluster.servers[absent].await_line("ready to serve client requests");
    let mut client = cluster.client(absent).await;
    assert_eq!(value(&mut client, "7", false).await.as_ref(), Some(&last));
    // It keeps replicating after the snapshot, also after a crash.
    put_with_retry(&mut cluster.any().await, "after", "snapshot").await;
    await_value(&mut client, "after", "snapshot").await;
    cluster.servers[absent].kill();
    cluster.servers[absent].restart();
    let mut client = cluster.client(absent).await;
    assert_eq!(value(&mut client, "7", true).await.as_ref(), Some(&last));
    assert_eq!(value(&mut client, "after", false).await.as_deref(), Some("snapshot"));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_come_and_go() {
    let mut cluster = Cluster::start(&[]);
    put_with_retry(&mut cluster.any().await, "k", "v").await;
    // A dead member is replaced: removed, and a new one joins as a learner and is promoted.
    let dead = cluster.a_follower().await;
    let mut dead_client = cluster.client(dead).await;
    let dead_id = dead_client.status().await.expect("up").header().expect("always").member_id();
    cluster.servers[dead].kill();
    let mut client = cluster.any().await;
    let removed = async {
        while client.member_remove(dead_id).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, removed).await.expect("the dead may go");
    let unknown = refusal(client.member_remove(dead_id).await);
    assert_eq!(unknown.1, "etcdserver: member not found");

    let others: Vec<usize> = (0..3).filter(|n| *n != dead).collect();
    let mut fresh = cluster.newcomer(&others);
    let learner = Some(MemberAddOptions::new().with_is_learner());
    let added = client.member_add([fresh.peer_url()], learner).await.expect("added");
    let id = added.member().expect("the new one").id();
    let again = refusal(client.member_add([fresh.peer_url()], None).await);
    assert_eq!(again.1, "etcdserver: Peer URLs already exists");
    fresh.launch();
    fresh.await_line("ready to serve client requests");
    let mut newcomer = fresh.client().await;
    await_value(&mut newcomer, "k", "v").await;
    let refused = refusal(newcomer.put("k", "w", None).await);
    let not_here = "etcdserver: rpc not supported for learner";
    assert_eq!(refused.1, not_here);
    assert_eq!(refusal(newcomer.watch("k", None).await.map(|_| ())).1, not_here);
    assert_eq!(refusal(newcomer.member_list().await).1, not_here);
    let piece = newcomer.snapshot().await.expect("a stream").message().await.expect("a learner's, too");
    assert!(!piece.expect("not empty").blob().is_empty());
    let promoted = async {
        while client.member_promote(id).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, promoted).await.expect("it has caught up");
    put_with_retry(&mut newcomer, "k", "w").await;

    // Leadership moves to the requested member, and a removed member stops.
    let leader = timeout(DEADLINE, cluster.leader()).await.expect("a leader");
    cluster.client(leader).await.move_leader(id).await.expect("moved");
    assert_eq!(newcomer.status().await.expect("up").leader(), id);
    let old_id = cluster.client(leader).await.status().await.expect("up").header().expect("always").member_id();
    newcomer.member_remove(old_id).await.expect("removed");
    assert!(cluster.servers[leader].await_end().success(), "a removed member is done, it has not failed");
    put_with_retry(&mut newcomer, "k", "x").await;
    let members = newcomer.member_list().await.expect("listed");
    assert_eq!(members.members().len(), 2);
}

/// Raft allows one membership change at a time. The others are queued, and validated against the resulting membership.
#[tokio::test(flavor = "multi_thread")]
async fn changes_of_members_at_once_are_all_answered() {
    let cluster = Cluster::start(&[]);
    put_with_retry(&mut cluster.any().await, "k", "v").await;
    let mut clients = Vec::new();
    for n in 0..3 {
        clients.push(cluster.client(n).await);
    }
    let mut asked = tokio::task::JoinSet::new();
    for mut client in clients.into_iter().cycle().take(9) {
        let learner = Some(MemberAddOptions::new().with_is_learner());
        asked.spawn(async move { client.member_add(["http://127.0.0.1:1"], learner).await });
    }
    let refused = asked.join_all().await.into_iter().filter(Result::is_err).map(|answer| refusal(answer).1);
    assert_eq!(refused.collect::<Vec<_>>(), ["etcdserver: Peer URLs already exists"; 8]);
}

/// The last member must know after a crash that it is alone, because the removed members will not come back.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_member_starts_without_those_that_were_removed() {
    let mut cluster = Cluster::start(&[]);
    put_with_retry(&mut cluster.any().await, "k", "v").await;
    let left = timeout(DEADLINE, cluster.leader()).await.expect("a leader");
    let mut client = cluster.client(left).await;
    for n in (0..3).filter(|n| *n != left) {
        let id = cluster.client(n).await.status().await.expect("up").header().expect("always").member_id();
        let removed = async {
            while client.member_remove(id).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(DEADLINE, removed).await.expect("removed");
    }
    cluster.servers[left].kill();
    for n in (0..3).filter(|n| *n != left) {
        cluster.servers[n].kill();
    }
    cluster.servers[left].restart();
    put_with_retry(&mut cluster.client(left).await, "k", "w").await;
}

/// Restores a snapshot of a cluster that had removed a member, while a member of that cluster still runs. Neither
/// affects the new cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_gets_a_new_id() {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.client(0).await;
    put_with_retry(&mut client, "before", "1").await;
    let id = cluster.client(2).await.status().await.expect("served").header().expect("always").member_id();
    put_with_retry(&mut client, "before", "2").await;
    let removing = async {
        // Retry until the members are connected. The response can be lost with a leader, so also check the member list.
        while client.member_remove(id).await.is_err() {
            if client.member_list().await.is_ok_and(|list| list.members().len() == 2) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, removing).await.expect("two are left");
    cluster.servers[2].await_end();
    let (file, mut stream) = (cluster.servers[0].path("snapshot"), client.snapshot().await.expect("a stream"));
    let mut bytes = Vec::new();
    while let Some(piece) = stream.message().await.expect("no error") {
        bytes.extend_from_slice(piece.blob());
    }
    std::fs::write(&file, &bytes).expect("writable");
    put_with_retry(&mut client, "after", "1").await;

    cluster.servers[0].kill();
    cluster.servers[1].kill();
    let old = cluster.servers[1].path("old");
    std::fs::rename(cluster.servers[1].path("data"), &old).expect("the same file system");
    for server in &mut cluster.servers {
        let _ = std::fs::remove_dir_all(server.path("data"));
        let restored = server.command().arg("restore").arg(&file).output().expect("runs");
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        server.launch();
    }
    cluster.servers.iter_mut().for_each(|server| server.await_line("ready to serve client requests"));
    for n in 0..3 {
        let mut client = cluster.client(n).await;
        put_with_retry(&mut client, &n.to_string(), "").await;
        assert_eq!(value(&mut client, "before", false).await.as_deref(), Some("2"));
        assert_eq!(value(&mut client, "after", false).await, None);
    }
    let member = &mut cluster.servers[1];
    member.kill();
    std::fs::remove_dir_all(member.path("data")).expect("removable");
    std::fs::rename(&old, member.path("data")).expect("the same file system");
    member.launch();
    member.await_line("cluster ID mismatch");
}

/// Two of three members are lost, and the third has restarted, so it serves nothing. It is forced into a single-member
/// cluster with all acknowledged writes, which then grows again.
#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_recovers_the_last_member() {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.client(0).await;
    put_with_retry(&mut client, "before", "1").await;
    let leader = cluster.leader().await;
    let last = (leader + 1) % 3;
    // A follower can answer a write before it has stored it, unless the quorum needs that follower.
    cluster.servers[(leader + 2) % 3].kill();
    let ids = |list: &etcd_client::MemberListResponse| list.members().iter().map(|m| m.id()).collect::<Vec<_>>();
    let mut client = cluster.client(last).await;
    let header = client.status().await.expect("served").header().cloned().expect("always");
    put_with_retry(&mut client, "before", "2").await;
    cluster.servers[leader].kill();
    cluster.servers[last].kill();

    let member = &mut cluster.servers[last];
    member.add_flags(&["--force-new-cluster"]);
    member.restart();
    assert_eq!(value(&mut client, "before", false).await.as_deref(), Some("2"));
    put_with_retry(&mut client, "after", "1").await;
    let list = client.member_list().await.expect("listed");
    assert_eq!(ids(&list), [header.member_id()]);
    assert_eq!(list.header().expect("always").cluster_id(), header.cluster_id());

    // Once it is the only member, the flag has no further effect.
    member.kill();
    member.restart();
    assert_eq!(value(&mut client, "after", false).await.as_deref(), Some("1"));
    let mut fresh = cluster.newcomer(&[last]);
    client.member_add([fresh.peer_url()], None).await.expect("added");
    fresh.launch();
    fresh.await_line("ready to serve client requests");
    await_value(&mut fresh.client().await, "after", "1").await;
}

#[test]
fn force_new_cluster_requires_existing_data() {
    let mut server = Server::new(&["--force-new-cluster"]);
    server.launch();
    server.await_line("requires existing data, but there is no WAL in");
    assert!(!server.await_end().success());
}

#[tokio::test]
async fn a_member_that_was_not_added_cannot_join() {
    let cluster = Cluster::start(&[]);
    let mut stranger = Server::new(&[]);
    let initial = format!("default={},m0={}", stranger.peer_url(), cluster.servers[0].peer_url());
    stranger.add_flags(&["--initial-cluster", &initial, "--initial-cluster-state", "existing"]);
    stranger.launch();
    stranger.await_line("are not in the cluster's member list");
    assert!(!stranger.await_end().success());
}
