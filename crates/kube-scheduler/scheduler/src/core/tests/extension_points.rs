//! Runs a test plugin at the extension points that at most one default plugin uses.

use std::cell::RefCell;

use scheduling::Rejection;
use scheduling::extension_point::Point;
use scheduling::framework::{Cycle, Permit, Plugin};
use scheduling::plugins::{self, Row};
use scheduling::profile::ProfileConfig;

use super::*;
use crate::core::binder::{Binder, BinderFuture};
use crate::writer::{BindResult, Writer};

thread_local!(static CALLS: RefCell<Vec<String>> = RefCell::default());

fn note(point: &str, pod: &str) {
    CALLS.with_borrow_mut(|calls| calls.push(format!("{point} {pod}")));
}

/// Sorts small pods first. The pod's name selects the behavior at the other extension points.
#[derive(Debug)]
struct TestPlugin;

impl Plugin for TestPlugin {
    fn queue_rank(&self, pod: &PodInfo) -> i64 {
        -pod.requests.exact.milli_cpu
    }

    fn permit(&self, Cycle { snapshot, pod }: Cycle<'_>, _: &NodeInfo) -> Permit {
        match &*pod.name {
            "denied" => Permit::Deny(Rejection::unresolvable("not today")),
            "waits" if snapshot.node("signal").is_none() => Permit::Wait(30 * SECOND),
            _ => Permit::Allow,
        }
    }
}

impl Binder for TestPlugin {
    fn name(&self) -> &'static str {
        "Own"
    }

    fn reserve(&self, _: &mut Core, pod: &Arc<PodInfo>, _: &Arc<str>, _: Instant) -> Result<Option<Effect>, String> {
        note("reserve", &pod.name);
        if &*pod.name == "fails" { Err("out of stock".into()) } else { Ok(None) }
    }

    fn unreserve(&self, uid: &str, _: &str) {
        note("unreserve", uid);
    }

    fn pre_bind<'a>(&self, _: &'a Writer, binding: &'a Binding) -> BinderFuture<'a> {
        noted("preBind", binding, ())
    }

    fn bind<'a>(&self, _: &'a Writer, binding: &'a Binding) -> BinderFuture<'a, BindResult> {
        noted("bind", binding, BindResult::Bound)
    }

    fn post_bind<'a>(&self, _: &'a Writer, binding: &'a Binding) -> BinderFuture<'a> {
        noted("postBind", binding, ())
    }
}

fn noted<'a, T: Send + 'a>(point: &'a str, binding: &'a Binding, outcome: T) -> BinderFuture<'a, T> {
    Some(Box::pin(async move {
        note(point, &binding.pod.name);
        Ok(outcome)
    }))
}

fn fixture() -> Fixture {
    let points = &[Point::QueueSort, Point::Reserve, Point::Permit, Point::PreBind, Point::Bind, Point::PostBind];
    let table =
        [plugins::TABLE, &[Row { name: "Own", points, weight: 0, build: |_| Ok(Box::new(TestPlugin)) }]].concat();
    let mut config = ProfileConfig::default();
    assert!(Profile::from_table(&config, &table, features::Features::DEFAULT).is_err(), "two would sort");
    config.points.entry(Point::QueueSort).or_default().disabled.push("PrioritySort".into());
    let profile = Profile::from_table(&config, &table, features::Features::DEFAULT).expect("a valid profile");
    let core = Core::new(vec![profile], Backoff::default(), 1, Metrics::new(&daemon::metrics::Metrics::default()));
    let binders = [&[&TestPlugin as &dyn Binder], binder::TABLE].concat();
    let mut fixture = Fixture { core: core.with_binders(&binders), now: Instant::now() };
    fixture.node("n", json!({}));
    CALLS.take();
    fixture
}

#[test]
fn the_queue_sort_plugin_orders_the_queue() {
    let mut fixture = fixture();
    fixture.pod(&pod("large", 500, 9));
    fixture.pod(&pod("small", 100, 0));
    assert_eq!(&*fixture.binding().pod.name, "small");
}

#[tokio::test]
async fn a_pod_passes_the_points_in_their_order() {
    let mut fixture = fixture();
    fixture.pod(&pod("p", 100, 0));
    let nowhere =
        tower::service_fn(|_| std::future::pending::<Result<http::Response<kube::client::Body>, std::io::Error>>());
    let writer = Writer::new(kube::Client::new(nowhere, "default"), [].into_iter(), None);
    let binding = fixture.binding();
    assert_eq!(writer.bind(&binding).await, BindResult::Bound);
    writer.post_bind(&binding).await;
    fixture.pod(&on(&pod("p", 100, 0), "n"));
    assert_eq!(CALLS.take(), ["reserve p", "preBind p", "bind p", "postBind p"]);
}

#[test]
fn a_failed_reservation_is_unreserved() {
    let mut fixture = fixture();
    for (name, expected) in [
        ("fails", r#"running Reserve plugin "Own": out of stock"#),
        ("denied", "0/1 nodes are available: 1 not today."),
    ] {
        fixture.pod(&pod(name, 100, 0));
        assert_eq!((&*fixture.report().message, fixture.milli_cpu("n")), (expected, 0));
        assert_eq!(CALLS.take(), [format!("reserve {name}"), format!("unreserve {name}")]);
        fixture.core.pod_deleted(&pod(name, 100, 0), fixture.now);
    }
    let ends: [fn(&mut Fixture, &Binding); 3] = [
        |fixture, binding| fixture.core.binding_failed(binding, false, fixture.now),
        |fixture, binding| fixture.core.pod_deleted(&binding.pod, fixture.now),
        |fixture, binding| fixture.pod(&on(&binding.pod, "elsewhere")),
    ];
    for end in ends {
        fixture.pod(&pod("p", 100, 0));
        let binding = fixture.binding();
        end(&mut fixture, &binding);
        fixture.core.pod_deleted(&binding.pod, fixture.now);
        assert_eq!(CALLS.take(), ["reserve p", "unreserve p"]);
    }
}

fn waiting() -> Fixture {
    let mut fixture = fixture();
    fixture.pod(&pod("waits", 600, 0));
    assert!(matches!(fixture.step(), Some(Effect::BindVolumes(_))));
    assert!(fixture.step().is_none() && fixture.milli_cpu("n") == 600);
    fixture
}

#[test]
fn a_pod_keeps_its_node_until_it_is_permitted() {
    let mut fixture = waiting();
    fixture.node("signal", json!({}));
    assert_eq!((&*fixture.binding().node, fixture.milli_cpu("n")), ("n", 600));
    assert_eq!(CALLS.take(), ["reserve waits", "reserve waits"]);
}

#[test]
fn being_woken_does_not_prolong_the_wait_for_a_permit() {
    let mut fixture = waiting();
    fixture.now += 20 * SECOND;
    fixture.node("other", json!({}));
    assert!(matches!(fixture.step(), Some(Effect::BindVolumes(_))));
    fixture.now += 10 * SECOND;
    assert_eq!(fixture.core.next_wakeup(), Some(fixture.now));
    assert!(fixture.report().message.ends_with("rejected due to timeout after waiting 30s at plugin Own."));
    assert_eq!((fixture.milli_cpu("n"), CALLS.take().pop().as_deref()), (0, Some("unreserve waits")));
}
