//! The pods that use the PVCs of a move.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::meta;
use api::selector::Selector;
use host_setup::rest::{Api, each, has_condition};
use serde_json::{Value, json};

use super::Options;
use crate::objects::{self, claims, print_progress, step_finished};

/// How long a pod may take to disappear after its grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

pub fn is_finished(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

pub fn node(pod: &Value) -> Option<&str> {
    pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty())
}

pub fn key(pod: &Value) -> String {
    format!("{}/{}", meta::namespace(pod), meta::name(pod))
}

pub fn path(pod: &Value) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", meta::namespace(pod), meta::name(pod))
}

/// Returns the unfinished pods that use any of these PVCs, which are in one namespace.
pub fn pods_using(api: &Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<Value>> {
    let Some((namespace, _)) = keys.first().and_then(|key| key.split_once('/')) else { return Ok(Vec::new()) };
    let is_user = |pod: &Value| !is_finished(pod) && claims(pod).any(|key| keys.contains(&key));
    let pods = api.list_paged(&format!("/api/v1/namespaces/{namespace}/pods"));
    pods.filter(|pod| pod.as_ref().map_or(true, is_user)).collect()
}

/// Fails if stopping these pods would lose one, or would be refused.
pub fn check_evictable(api: &Api, options: &Options, pods: &[Value]) -> anyhow::Result<()> {
    let running = Vec::from_iter(pods.iter().filter(|pod| node(pod).is_some() && !meta::is_deleting(pod)));
    for pod in &running {
        if let Some(why) = reason_not_recreated(pod).filter(|_| !options.force) {
            bail!("pod {} {why}; wait for it to end or delete it, or pass --force", key(pod));
        }
        if !options.disable_eviction {
            evict(api, pod, "?dryRun=All")?;
        }
    }
    let Some(first) = running.first().filter(|_| !options.disable_eviction) else { return Ok(()) };
    let budgets = format!("/apis/policy/v1/namespaces/{}/poddisruptionbudgets", meta::namespace(first));
    api.list_paged(&budgets).try_for_each(|budget| check_budget(&budget?, &running))
}

/// Returns why a pod may not return after an eviction.
fn reason_not_recreated(pod: &Value) -> Option<&'static str> {
    let mut owners = each(&pod["metadata"]["ownerReferences"]);
    match owners.find(|owner| owner["controller"] == true) {
        None => Some("has no controller, so nothing would recreate it"),
        Some(owner) if owner["kind"] == "Job" => Some("belongs to a Job, which would count its eviction as a failure"),
        Some(_) => None,
    }
}

/// A dry run tries one eviction at a time, but all pods must be down together.
fn check_budget(budget: &Value, pods: &[&Value]) -> anyhow::Result<()> {
    let selector = Selector::from_value(&budget["spec"]["selector"])?;
    let counts = |pod: &&&Value| has_condition(pod, "Ready") && selector.matches_by(|name| meta::label(pod, name));
    let (needed, allowed) = (pods.iter().filter(counts).count(), budget["status"]["disruptionsAllowed"].as_u64());
    ensure!(
        needed as u64 <= allowed.unwrap_or_default(),
        "{needed} pods must stop together, which PodDisruptionBudget {} forbids (--disable-eviction ignores it)",
        meta::name(budget)
    );
    Ok(())
}

fn evict(api: &Api, pod: &Value, query: &str) -> anyhow::Result<()> {
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": meta::name(pod)},
        "deleteOptions": {"preconditions": {"uid": meta::uid(pod)}}});
    let evicted = api.post(&format!("{}/eviction{query}", path(pod)), &eviction).map(drop);
    let evicted = evicted.or_else(|error| if is_gone(api, pod)? { Ok(()) } else { Err(error) });
    evicted.with_context(|| format!("cannot evict pod {} (--disable-eviction ignores PodDisruptionBudgets)", key(pod)))
}

fn is_gone(api: &Api, pod: &Value) -> anyhow::Result<bool> {
    Ok(api.find(&path(pod))?.is_none_or(|live| meta::uid(&live) != meta::uid(pod) || is_finished(&live)))
}

/// Stops the pods that may have the paused PVCs mounted, and waits until they have ended.
pub fn stop(
    api: &Api,
    options: &Options,
    keys: &BTreeSet<String>,
    check_interrupt: impl Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let pods = Vec::from_iter(pods_using(api, keys)?.into_iter().filter(|pod| node(pod).is_some()));
    for pod in pods.iter().filter(|pod| !meta::is_deleting(pod)) {
        print_progress(&format!("Stopping pod {}", key(pod)));
        if options.disable_eviction { api.delete_uid(&path(pod), meta::uid(pod)) } else { evict(api, pod, "") }?;
        step_finished("evict");
    }
    pods.iter().try_for_each(|pod| {
        let grace = Duration::from_secs(pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or_default());
        objects::wait(grace.saturating_add(STOP_TIMEOUT), &format!("pod {} to stop", key(pod)), || {
            check_interrupt()?;
            Ok(is_gone(api, pod)?.then_some(()))
        })
    })
}

/// Deletes the pods that were bound to the old node just as the pause began. They could not start.
pub fn delete_misplaced(api: &Api, claim: &str, new_node: &str) -> anyhow::Result<()> {
    let pods = pods_using(api, &BTreeSet::from([claim.to_owned()]))?;
    let mut misplaced = pods.iter().filter(|pod| node(pod).is_some_and(|name| name != new_node));
    misplaced.try_for_each(|pod| api.delete_uid(&path(pod), meta::uid(pod)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_must_allow_all_evictions_at_once() {
        let pod = |app: &str, ready: &str| json!({"metadata": {"labels": {"app": app}}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        let budget = json!({"spec": {"selector": {"matchLabels": {"app": "a"}}}, "status": {"disruptionsAllowed": 1}});
        for (second, is_allowed) in [(pod("a", "True"), false), (pod("a", "False"), true), (pod("b", "True"), true)] {
            assert_eq!(check_budget(&budget, &[&pod("a", "True"), &second]).is_ok(), is_allowed, "{second}");
        }
    }

    #[test]
    fn only_pods_that_are_replaced_without_harm_are_evicted() {
        let owned = |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        assert_eq!(
            [json!({}), owned("Job"), owned("ReplicaSet")].map(|pod| reason_not_recreated(&pod).is_some()),
            [true, true, false]
        );
    }
}
