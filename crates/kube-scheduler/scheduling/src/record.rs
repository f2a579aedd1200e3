//! A scheduling decision with all its inputs, so that the same release can replay it elsewhere.

use serde::{Deserialize, Serialize};

use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::result_cache::ResultCache;
use crate::schedule::{Outcome, find_candidates, schedule};
use crate::snapshot::Snapshot;

#[derive(Debug, Deserialize, Serialize)]
pub struct Record {
    /// The outcome, as [`describe`] describes it.
    pub outcome: String,
    pub seed: u64,
    /// Whether extenders chose among the feasible nodes.
    pub is_shared: bool,
    pub pod: PodInfo,
    pub snapshot: Snapshot,
}

impl Record {
    pub fn read(json: &[u8]) -> serde_json::Result<Self> {
        let mut record: Self = codec::from_slice(json)?;
        record.snapshot.rebuild_pod_index();
        Ok(record)
    }

    /// Repeats the decision, and describes it in the format of `outcome`.
    pub fn replay(&self, profile: &Profile) -> String {
        let decision = match self.is_shared {
            true => find_candidates(profile, &self.snapshot, &self.pod, self.seed, &mut ResultCache::default()),
            false => schedule(profile, &self.snapshot, &self.pod, self.seed),
        };
        describe(&decision.outcome)
    }
}

pub fn describe(outcome: &Outcome) -> String {
    let why = outcome.message().unwrap_or_default();
    match outcome {
        Outcome::Bind(node) => format!("goes to {node}"),
        Outcome::Candidates(all) => format!("is left to extenders, among {all:?}"),
        Outcome::Unfit(_, post) if !post.victims.is_empty() => {
            let victims: Vec<String> = post.victims.iter().map(|victim| victim.key()).collect();
            format!("preempts {}: {why}", victims.join(", "))
        }
        Outcome::Unfit(..) | Outcome::NoNodes => format!("waits: {why}"),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::plugins::testing::cluster;
    use crate::testing::{node, pod, sized};

    /// Returns the outcomes for several seeds, and checks that replaying each record gives the same.
    pub(crate) fn replayed(snapshot: &Snapshot, pod: &PodInfo) -> BTreeSet<String> {
        let one = |seed| {
            let outcome = describe(&schedule(&Profile::default(), snapshot, pod, seed).outcome);
            let record = Record { outcome, seed, is_shared: false, pod: pod.clone(), snapshot: snapshot.clone() };
            let read = Record::read(&serde_json::to_vec(&record).expect("JSON")).expect("a record");
            assert_eq!(read.replay(&Profile::default()), record.outcome);
            record.outcome
        };
        (0..16).map(one).collect()
    }

    #[test]
    fn a_replay_gives_the_recorded_outcome() {
        let db =
            PodInfo { labels: pod("x", json!({"metadata": {"labels": {"app": "db"}}})).labels, ..sized("db", 3000, 0) };
        let pods = [("a", db), ("b", sized("y", 3000, 5)), ("c", sized("z", 3000, 5))];
        let mut snapshot = cluster(["c", "a", "b"].map(|name| node(name, json!({}))), pods);
        snapshot.services.insert(("default".into(), "db".into()), Default::default());
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}});
        let far = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let found = replayed(&snapshot, &pod("p", json!({"spec": {"affinity": far}})));
        assert_eq!(Vec::from_iter(found), ["goes to b", "goes to c"]);
        assert!(replayed(&snapshot, &sized("p", 2000, 3)).iter().all(|said| said.starts_with("preempts default/db:")));
    }
}
