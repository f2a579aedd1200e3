//! Suppresses updates that would repeat endlessly because a webhook changes each of them ([`Op::unless_repeated`]).
//!
//! An update is remembered until the next plan for its key, and beyond that only while plans repeat it.

use std::collections::HashMap;
use std::time::Duration;

use client::Key;
use controllers::plan::{Op, Verb};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::expectations::AcceptedWrite;

/// After this time, the next sync sends the update again, in case the webhook has been removed.
const EXPIRY: Duration = Duration::from_secs(30);

/// The resourceVersion that an update produced, and the hash of the update.
type SentUpdate = (u64, u64);

#[derive(Default)]
pub struct RepeatedUpdates(Mutex<HashMap<Key, Vec<(SentUpdate, Instant)>>>);

impl RepeatedUpdates {
    pub fn drop_repeats(&self, key: &Key, ops: &mut Vec<Op>) {
        let mut all = self.0.lock();
        let Some(mut known) = all.remove(key) else { return };
        known.retain(|(sent, since)| since.elapsed() < EXPIRY && ops.iter().any(|op| repeated(op) == Some(*sent)));
        ops.retain(|op| known.iter().all(|(sent, _)| repeated(op) != Some(*sent)));
        all.extend((!known.is_empty()).then(|| (key.clone(), known)));
    }

    pub fn record_sent(&self, key: &Key, ops: &[Op], written: &[AcceptedWrite]) {
        for (op, update_hash) in ops.iter().filter_map(|op| Some((op, op.update_hash?))) {
            if let Some(write) = written.iter().find(|write| write.key.name == op.target.name) {
                self.0.lock().entry(key.clone()).or_default().push(((write.version, update_hash), Instant::now()));
            }
        }
    }
}

/// Returns the earlier update that `op` would repeat.
fn repeated(op: &Op) -> Option<SentUpdate> {
    let (update_hash, Verb::Update { object, .. }) = (op.update_hash?, &op.verb) else { return None };
    Some((api::meta::resource_version(object).parse().ok()?, update_hash))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Endpoints;
    use serde_json::{Value, json};

    use super::*;

    /// Returns an update that removes the webhook's label and keeps its annotation.
    fn update(version: u64, changes: &Value) -> Vec<Op> {
        let stamp = json!({"at": version.to_string()});
        let metadata =
            json!({"name": "s", "resourceVersion": version.to_string(), "labels": stamp, "annotations": stamp});
        let mut object = json!({"metadata": metadata});
        let seen: Endpoints = serde_json::from_value(object.clone()).expect("Endpoints");
        object["metadata"]["labels"] = json!({});
        json_patch::merge(&mut object, changes);
        let wanted: Endpoints = serde_json::from_value(object).expect("Endpoints");
        vec![Op::update(&wanted).unless_repeated(&seen.metadata)]
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_update_of_its_own_result_is_suppressed() {
        for (version, changes, expected) in [
            (2, json!({}), 0),
            (3, json!({}), 1),
            (2, json!({"subsets": [{}]}), 1),
            (2, json!({"metadata": {"labels": {"a": "b"}}}), 1),
            (2, json!({"metadata": {"annotations": {"a": "b"}}}), 1),
            (2, json!({"metadata": {"annotations": {"at": null}}}), 1),
        ] {
            let (repeated_updates, key, first) = (RepeatedUpdates::default(), Key::new("", "s"), update(1, &json!({})));
            let kind = first[0].target.kind.clone();
            repeated_updates.record_sent(
                &key,
                &first,
                &[AcceptedWrite { kind, key: key.clone(), uid: "u".into(), version: 2, deleted: false }],
            );
            for _ in 0..2 {
                let mut ops = update(version, &changes);
                repeated_updates.drop_repeats(&key, &mut ops);
                assert_eq!(ops.len(), expected, "{version} {changes}");
            }
            tokio::time::advance(EXPIRY).await;
            repeated_updates.drop_repeats(&key, &mut update(version, &changes));
            assert!(repeated_updates.0.lock().is_empty());
        }
    }
}
