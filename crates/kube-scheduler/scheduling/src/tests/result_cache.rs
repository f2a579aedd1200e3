//! Cached plugin results must not change any decision.

use std::sync::Arc;

use serde_json::json;

use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::result_cache::ResultCache;
use crate::schedule::{Decision, Outcome, run_cycle, schedule};
use crate::seed::mix;
use crate::selector::Selector;
use crate::snapshot::{PdbInfo, Snapshot};
use crate::testing::{node, pod, sized};

/// A pseudo-random number generator.
struct Rng(u64);

impl Rng {
    fn roll(&mut self, below: u64) -> u64 {
        self.0 += 1;
        mix(self.0) % below
    }
}

fn described(name: &str, rng: &mut Rng) -> NodeInfo {
    let cordoned = rng.roll(8) == 0;
    let zone = ["x", "y"][rng.roll(2) as usize];
    node(
        name,
        json!({"metadata": {"labels": {"zone": zone}}, "spec": {"unschedulable": cordoned},
        "status": {"allocatable": {"cpu": "2", "pods": "9"}}}),
    )
}

fn asking(name: &str, rng: &mut Rng) -> PodInfo {
    let term = |key: &str| json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": "db"}}});
    match rng.roll(9) {
        5 => pod(
            name,
            json!({"metadata": {"labels": {"app": "db"}}, "spec": {"affinity": {"podAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": [term("zone")]}}}}),
        ),
        6 => pod(
            name,
            json!({"spec": {"affinity": {"podAntiAffinity":
            {"requiredDuringSchedulingIgnoredDuringExecution": [term("kubernetes.io/hostname")]}}}}),
        ),
        7 => pod(
            name,
            json!({"metadata": {"labels": {"app": "db"}}, "spec": {"topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": {"matchLabels": {"app": "db"}}},
            {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": {"matchLabels": {"app": "db"}}}]}}),
        ),
        8 => pod(
            name,
            json!({"spec": {"affinity": {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
            [{"weight": 5, "podAffinityTerm": term("zone")}]}}}}),
        ),
        0 => sized(name, 900, 0),
        1 => sized(name, 1500, 5),
        2 => pod(name, json!({"spec": {"containers": [{"ports": [{"hostPort": 80, "containerPort": 80}]}]}})),
        3 => pod(
            name,
            json!({"metadata": {"labels": {"app": "db"}}, "spec": {"priority": 1,
            "containers": [{"resources": {"requests": {"cpu": "700m"}}}]}}),
        ),
        _ => sized(name, 1800, 9),
    }
}

/// After any change to the cluster, scheduling with the cache gives the same decision as without it.
#[test]
fn the_cache_changes_no_decision() {
    (0..8).for_each(|seed| compare(Rng(seed << 32)));
}

fn compare(mut rng: Rng) {
    let (profile, mut snapshot, mut cache) = (Profile::default(), Snapshot::default(), ResultCache::default());
    let names = ["a", "b", "c", "d", "e", "f"];
    let mut placed: Vec<(&str, Arc<PodInfo>)> = Vec::new();
    for turn in 0..1500 {
        let name = names[rng.roll(names.len() as u64) as usize];
        let new = Arc::new(asking(&format!("p{turn}"), &mut rng));
        match rng.roll(12) {
            0 => snapshot.remove_node(name),
            1 | 2 => snapshot.set_node(described(name, &mut rng)),
            3 => snapshot.nominate(name, new.clone()),
            4 => {
                let allowed = rng.roll(2) as i32;
                let budget =
                    PdbInfo { selector: Selector::equal_to([("app", "db")]), allowed, disrupted: Box::new([]) };
                snapshot.budgets_mut().insert(("default".into(), "db".into()), budget);
            }
            5..=8 if !placed.is_empty() => {
                let (node, gone) = placed.swap_remove(rng.roll(placed.len() as u64) as usize);
                snapshot.remove_pod(node, &gone.uid);
                snapshot.remove_nomination(&gone.uid);
            }
            _ => {
                snapshot.add_pod(name, new.clone());
                placed.push((name, new.clone()));
            }
        }
        // The pod may already be nominated to a node.
        let asked = if rng.roll(2) == 0 { new } else { Arc::new(asking("other", &mut rng)) };
        let expected = schedule(&profile, &snapshot, &asked, turn);
        let decided = run_cycle(&profile, &snapshot, &asked, turn, Some(&mut cache), false, &mut |_| {});
        assert_eq!(describe(&decided), describe(&expected), "turn {turn}");
    }
}

/// Formats the decision in a way that does not depend on which rejections share memory.
fn describe(decision: &Decision) -> String {
    let Decision { outcome: Outcome::Unfit(diagnosis, post), evaluated, .. } = decision else {
        return format!("{decision:?}");
    };
    let rejected = Vec::from_iter(diagnosis.rejected());
    format!("{evaluated} {:?} {:?} {rejected:?} {post:?}", decision.outcome.message(), diagnosis.plugins)
}
