//! No new or established connection is lost while the rules change.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use netfilter::testing::in_namespace;
use proxy::kernel::KernelRules;
use proxyrules::{Mode, Model};
use serde_json::json;
use tokio::sync::mpsc;

use crate::fixture::{Case, HOSTS, Seen, open, talk};

const CHANGES: usize = 20;
/// The minimum number of new connections between changes. More are made during a change.
const BETWEEN_CHANGES: usize = 50;
/// The maximum number of connections that a client keeps open, and the interval at which it keeps one.
const KEPT: (usize, usize) = (100, 20);
/// Long enough for a busy machine. If the first packet passed untranslated, no timeout would be long enough.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes connections until `reports` is closed, and returns their number. After each new connection, it uses an old
/// one.
fn client(to: SocketAddr, reports: &mpsc::UnboundedSender<()>) -> usize {
    let mut kept: Vec<(TcpStream, Seen)> = Vec::new();
    let mut made = 0;
    while reports.send(()).is_ok() {
        let stream = open(to, CONNECT_TIMEOUT).expect("a new connection is accepted");
        let seen = talk(&stream).expect("a new connection is answered");
        if made % KEPT.1 == 0 && kept.len() < KEPT.0 {
            kept.push((stream, seen));
        }
        let (stream, seen) = &kept[made % kept.len()];
        assert_eq!(talk(stream), Ok(*seen), "an old connection stays with its endpoint");
        made += 1;
    }
    kept.iter().for_each(|(stream, seen)| assert_eq!(talk(stream), Ok(*seen), "it has lasted to the end"));
    made
}

/// Makes one change: adds, removes or replaces endpoints, toggles affinity, changes the layout, or forces a full sync.
async fn change(case: Case, model: &mut Model, number: usize) {
    let (kernel, case) =
        (KernelRules { mode: case.mode, family: case.family }, Case { compact: number % 8 >= 4, ..case });
    model.set_config(case.config());
    let hosts: Vec<_> = HOSTS.into_iter().cycle().skip(number).take(1 + number * 3 % HOSTS.len()).collect();
    let affinity = if number % 7 == 6 { "ClientIP" } else { "None" };
    model.apply_service(&case.service(json!({"type": "NodePort", "sessionAffinity": affinity})));
    model.apply_slice(&case.slice(&hosts));
    let sync = match number % 10 {
        0 => model.full_sync(&kernel.read_existing().await.expect("the rules are read")),
        _ => model.sync(),
    };
    assert!(sync.restore.is_some(), "change {number} changes something");
    kernel.write(&sync).await.expect("the rules are written");
}

fn check(mode: Mode) {
    let case = Case::v4(mode);
    in_namespace(async || {
        let (_pod, mut model) = (case.pod(), Model::new(case.config()));
        change(case, &mut model, 0).await;
        let (reports, mut connections) = mpsc::unbounded_channel();
        let clients = [case.vip(), (case.node(), 30080).into()].map(|to| {
            let reports = reports.clone();
            std::thread::spawn(move || client(to, &reports))
        });
        drop(reports);
        for number in 1..=CHANGES {
            while connections.try_recv().is_ok() {}
            for _ in 0..BETWEEN_CHANGES {
                connections.recv().await.expect("a client is left");
            }
            change(case, &mut model, number).await;
        }
        drop(connections);
        let made: usize = clients.into_iter().map(|client| client.join().expect("no connection is lost")).sum();
        println!("{mode:?}: {made} connections during {CHANGES} changes");
    });
}

#[test]
fn no_connection_is_lost_in_the_iptables_mode() {
    check(Mode::Iptables);
}

#[test]
fn no_connection_is_lost_in_the_nftables_mode() {
    check(Mode::Nftables);
}
