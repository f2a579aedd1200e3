//! Checks invariants over the log of all writes: no controller created a surplus pod, and no Job counted a pod twice.

use std::collections::{BTreeSet, HashMap, HashSet};

use api::meta;
use serde::Deserialize as _;
use serde_json::Value;

use crate::convergence::condition;
use crate::store::Change;
use crate::verbs::{Api, kind, of};

/// The tracked state of an owner of pods.
#[derive(Default)]
struct Owner {
    /// The highest desired replica count since the controller last observed the spec.
    most: i64,
    made: usize,
    succeeded: i64,
    failed: i64,
    finished: bool,
}

/// Finished pod UIDs by owner and success. Pods that were deleted before they finished may count as failed.
type Finished = HashMap<(String, bool), HashSet<String>>;

/// The UID and slot of each owner's pods that are neither finished nor terminating.
type Live = HashMap<String, BTreeSet<(String, String)>>;

pub fn check(api: &Api) -> Result<(), String> {
    let mut owners: HashMap<String, Owner> = HashMap::new();
    let mut live = Live::new();
    let mut finished_pods = Finished::new();
    let mut done = BTreeSet::new();
    let pods = of("pods");
    let counted = [of("replicasets"), of("replicationcontrollers"), of("jobs")];
    for change in &api.store.log {
        let at = |what: String| Err(format!("at revision {}: {what}", change.revision));
        match &change.new {
            _ if change.kind == pods => {
                let new = change.new.as_ref().or(change.old.as_ref()).expect("a change has an object");
                if let Err(what) =
                    pod(change.old.as_deref(), new, &mut owners, &mut live, &mut finished_pods, &mut done)
                {
                    return at(what);
                }
            }
            Some(new) if counted.contains(&change.kind) => {
                let owner = owners.entry(meta::uid(new).to_owned()).or_default();
                if let Err(what) = owner.follow(new, &finished_pods) {
                    return at(format!("{}: {what}", meta::name(new)));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

impl Owner {
    fn follow(&mut self, object: &Value, finished_pods: &Finished) -> Result<(), String> {
        let spec = &object["spec"];
        let wanted = spec["replicas"].as_i64().or_else(|| spec["parallelism"].as_i64()).unwrap_or(1);
        let is_seen = object["status"]["observedGeneration"] == meta::generation(object);
        self.most = if is_seen { wanted } else { self.most.max(wanted) };
        for (field, before, is_success) in
            [("succeeded", &mut self.succeeded, true), ("failed", &mut self.failed, false)]
        {
            let now = object["status"][field].as_i64().unwrap_or(0);
            let ended = match condition(object, "FailureTarget", "True") {
                // A pod that is stopped because its Job has failed counts as failed, whatever its phase.
                Some(_) if !is_success => self.made - usize::deserialize(&object["status"]["succeeded"]).unwrap_or(0),
                _ => finished_pods.get(&(meta::uid(object).to_owned(), is_success)).map_or(0, HashSet::len),
            };
            if now < *before {
                return Err(format!("{field} went from {before} to {now}"));
            }
            if usize::try_from(now).is_ok_and(|now| now > ended) {
                return Err(format!("{field} is {now}, when {ended} pods had"));
            }
            *before = now;
        }
        let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let finished = conditions.clone().any(|c| matches!(c["type"].as_str(), Some("Complete" | "Failed")));
        if self.finished && !finished {
            return Err("it was finished, and is not any more".to_owned());
        }
        self.finished = finished;
        Ok(())
    }
}

fn pod(
    old: Option<&Value>,
    new: &Value,
    owners: &mut HashMap<String, Owner>,
    live: &mut Live,
    finished_pods: &mut Finished,
    done: &mut BTreeSet<(String, String)>,
) -> Result<(), String> {
    let phase = |pod: &Value| pod["status"]["phase"].as_str().unwrap_or_default().to_owned();
    let ends = |pod: &Value| matches!(&*phase(pod), "Succeeded" | "Failed");
    let Some(owner) = meta::controller(new).and_then(|owner| owner["uid"].as_str()).map(str::to_owned) else {
        forget(live, new);
        return Ok(());
    };
    if ends(new) || meta::is_deleting(new) {
        finished_pods.entry((owner.clone(), phase(new) == "Succeeded")).or_default().insert(meta::uid(new).to_owned());
        // A pod without its finalizer was deleted without being counted.
        if phase(new) == "Succeeded" && !index(new).is_empty() && !meta::finalizers(new).is_empty() {
            done.insert((owner.clone(), index(new)));
        }
    }
    if old.is_none() {
        let slot = slot(new);
        let here = live.entry(owner.clone()).or_default();
        if !slot.is_empty() && here.iter().any(|(_, taken)| *taken == slot) {
            return Err(format!("{} was made for {slot}, which has a pod", meta::name(new)));
        }
        if done.contains(&(owner.clone(), index(new))) {
            return Err(format!("{} was made for an index that has succeeded", meta::name(new)));
        }
        here.insert((meta::uid(new).to_owned(), slot));
        owners.entry(owner.clone()).and_modify(|owner| owner.made += 1);
        let most = owners.get(&owner).map(|owner| owner.most);
        if most.is_some_and(|most| i64::try_from(here.len()).is_ok_and(|count| count > most)) {
            return Err(format!("{} is one more than was wanted", meta::name(new)));
        }
    }
    if ends(new) || meta::is_deleting(new) {
        forget(live, new);
    }
    Ok(())
}

fn conditions(object: &Value) -> String {
    let all = object["status"]["conditions"].as_array().into_iter().flatten();
    let pair = |condition: &Value| Some(format!("{}={}", condition["type"].as_str()?, condition["status"].as_str()?));
    all.filter_map(pair).collect::<Vec<_>>().join(",")
}

/// Formats the log with one line per write.
pub fn format_log(log: &[Change]) -> String {
    let line = |change: &Change| {
        let (word, object) = match (&change.old, &change.new) {
            (None, Some(new)) => ("made", new),
            (Some(_), Some(new)) => ("changed", new),
            (old, None) => ("gone", old.as_ref()?),
        };
        let row = &kind(change.kind).row;
        if row.plural == "leases" {
            return None;
        }
        let going = if meta::is_deleting(object) { " going" } else { "" };
        let text = |pointer: &str| object.pointer(pointer).map(Value::to_string).unwrap_or_default();
        let details = match &*row.plural {
            "pods" => [
                text("/spec/nodeName"),
                text("/status/phase"),
                conditions(object),
                text("/metadata/finalizers"),
                index(object),
            ]
            .join(" "),
            _ => text("/status"),
        };
        let (revision, name) = (change.revision, meta::name(object));
        let at = change.at.strftime("%M:%S%.3f");
        Some(format!("{revision} {at} {} {}/{name} {word}{going} {details}\n", row.kind, meta::namespace(object)))
    };
    log.iter().filter_map(line).collect()
}

fn forget(live: &mut Live, pod: &Value) {
    live.values_mut().for_each(|pods| pods.retain(|(uid, _)| uid != meta::uid(pod)));
}

fn index(pod: &Value) -> String {
    meta::annotation(pod, "batch.kubernetes.io/job-completion-index").unwrap_or_default().to_owned()
}

/// Returns the Job index or the DaemonSet node that the pod was created for, or an empty string.
fn slot(pod: &Value) -> String {
    const NODE: &str = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms/0/\
                        matchFields/0/values/0";
    // With a surge, a node has a pod of each template.
    let template = meta::label(pod, "surges").and(meta::label(pod, "controller-revision-hash")).unwrap_or_default();
    let node = pod.pointer(NODE).and_then(Value::as_str).map(|node| format!("node {node} {template}"));
    let index = Some(index(pod)).filter(|index| !index.is_empty()).map(|index| format!("index {index}"));
    index.or(node).unwrap_or_default()
}
