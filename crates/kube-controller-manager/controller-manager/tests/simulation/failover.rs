//! Leader election: a standby takes over at once if the leader releases its Lease, and soon if the leader is killed.

use std::sync::Arc;
use std::time::Duration;

use client::leader::{self, Election};
use daemon::CancellationToken;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::processes::{Outcome, run_all};
use crate::server::Connection;
use crate::world::{Counters, World};
use crate::{clock, run, scenarios};

/// The fast failover setting of the manual.
fn election(identity: &str) -> Election {
    Election {
        lease_duration: Duration::from_secs(2),
        renew_deadline: Duration::from_millis(1_500),
        retry_period: Duration::from_millis(500),
        ..Election::new("daemon", identity.to_owned())
    }
}

/// Starts a candidate that sends its name when it becomes the leader. Cancelling `killed` cuts its connections, and
/// cancelling `asked` shuts it down gracefully.
fn contend(
    world: &Arc<World>,
    name: &'static str,
    leads: &mpsc::UnboundedSender<&'static str>,
    lingers: Duration,
) -> [CancellationToken; 2] {
    let (killed, asked) = (CancellationToken::new(), CancellationToken::new());
    let (client, token, leads) =
        (Connection::new(world, &killed, 0).client("kube-scheduler"), asked.clone(), leads.clone());
    tokio::spawn(leader::run(client, election(name), std::time::Duration::ZERO, token, move |leading| async move {
        leads.send(name).expect("somebody listens");
        leading.cancelled().await;
        sleep(lingers).await;
    }));
    [killed, asked]
}

/// Returns how long the second candidate takes to become the leader after `end` has stopped the first.
async fn takes(end: fn(&[CancellationToken; 2]), lingers: Duration) -> Duration {
    clock::start();
    let world = World::new(1);
    world.stop_faults();
    scenarios::create_namespaces(&world);
    let (leads, mut leader) = mpsc::unbounded_channel();
    let first = contend(&world, "first", &leads, lingers);
    assert_eq!(leader.recv().await, Some("first"));
    let _second = contend(&world, "second", &leads, lingers);
    sleep(Duration::from_secs(10)).await;
    assert!(leader.try_recv().is_err(), "two lead");
    let ended = Instant::now();
    end(&first);
    let next = timeout(Duration::from_secs(60), leader.recv()).await;
    assert_eq!(next, Ok(Some("second")));
    ended.elapsed()
}

fn replaced(end: fn(&[CancellationToken; 2]), within: Duration) -> Outcome {
    let took = run(takes(end, Duration::ZERO));
    if took <= within { Ok(Counters::new()) } else { Err(format!("took {took:?}")) }
}

#[test]
fn a_leader_that_is_killed_is_replaced_within_three_seconds() {
    let killed = |_| replaced(|[killed, _]| killed.cancel(), Duration::from_secs(3));
    assert_eq!(run_all(1..20, killed), Ok(Counters::new()));
}

#[test]
fn a_leader_that_goes_is_replaced_at_once() {
    let asked = |_| replaced(|[_, asked]| asked.cancel(), Duration::from_millis(200));
    assert_eq!(run_all(1..20, asked), Ok(Counters::new()));
}

#[test]
fn a_leader_that_is_slow_to_go_is_waited_for_while_its_lease_lasts() {
    for (lingers, least, most) in [(700, 700, 900), (10_000, 1_500, 3_000)] {
        let slow = move |_| match run(takes(|[_, asked]| asked.cancel(), Duration::from_millis(lingers))).as_millis() {
            took if (least..most).contains(&took) => Ok(Counters::new()),
            took => Err(format!("the next leads after {took} ms")),
        };
        assert_eq!(run_all(1..3, slow), Ok(Counters::new()));
    }
}
