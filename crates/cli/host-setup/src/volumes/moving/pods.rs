//! The pods that use the PVCs of a move.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::meta;
use serde_json::{Value, json};

use super::Options;
use super::objects::{self, checkpoint, say};
use crate::rest::{Api, each};

/// How long a pod may take to go after its grace period.
const STOP_PATIENCE: Duration = Duration::from_secs(120);

/// Returns the keys of the PVCs that a pod names. Those of its ephemeral volumes end with the pod.
pub fn claims(pod: &Value) -> impl Iterator<Item = String> {
    let names = each(&pod["spec"]["volumes"]).filter_map(|it| it["persistentVolumeClaim"]["claimName"].as_str());
    names.map(|name| format!("{}/{name}", meta::namespace(pod)))
}

pub fn is_finished(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

pub fn node(pod: &Value) -> Option<&str> {
    pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty())
}

pub fn key(pod: &Value) -> String {
    format!("{}/{}", meta::namespace(pod), meta::name(pod))
}

fn path(pod: &Value) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", meta::namespace(pod), meta::name(pod))
}

fn select(api: &Api, claim: &str, is_wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Vec<Value>> {
    let (namespace, mut found) = (claim.split('/').next().unwrap_or_default(), Vec::new());
    objects::for_each(api, &format!("/api/v1/namespaces/{namespace}/pods"), |pod| {
        found.extend((!is_finished(pod) && is_wanted(pod)).then(|| pod.clone()));
        Ok(())
    })?;
    Ok(found)
}

/// Returns the unfinished pods that use any of these PVCs, which are in one namespace.
pub fn users(api: &Api, keys: &BTreeSet<String>) -> anyhow::Result<Vec<Value>> {
    keys.first().map_or(Ok(Vec::new()), |first| select(api, first, |pod| claims(pod).any(|key| keys.contains(&key))))
}

/// Returns a PVC and those that pods use together with it, directly or through others.
pub fn group_of(api: &Api, key: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut group = BTreeSet::from([key.to_owned()]);
    let mut pods = select(api, key, |pod| claims(pod).nth(1).is_some())?;
    while let Some(index) = pods.iter().position(|pod| claims(pod).any(|key| group.contains(&key))) {
        group.extend(claims(&pods.swap_remove(index)));
    }
    Ok(group)
}

/// Fails if stopping these pods would lose one, or would be refused.
pub fn check(api: &Api, options: &Options, pods: &[Value]) -> anyhow::Result<()> {
    for pod in pods.iter().filter(|pod| node(pod).is_some() && !meta::is_deleting(pod)) {
        ensure!(
            options.force || meta::controller(pod).is_some(),
            "pod {} has no controller, so nothing would recreate it; delete it first, or pass --force",
            key(pod)
        );
        if !options.disable_eviction {
            evict(api, pod, "?dryRun=All")?;
        }
    }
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
    let pods = Vec::from_iter(users(api, keys)?.into_iter().filter(|pod| node(pod).is_some()));
    for pod in pods.iter().filter(|pod| !meta::is_deleting(pod)) {
        say(&format!("Stopping pod {}", key(pod)));
        if options.disable_eviction { api.delete_uid(&path(pod), meta::uid(pod)) } else { evict(api, pod, "") }?;
        checkpoint("evict");
    }
    pods.iter().try_for_each(|pod| {
        let grace = Duration::from_secs(pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or_default());
        objects::wait(grace.saturating_add(STOP_PATIENCE), &format!("pod {} to stop", key(pod)), || {
            check_interrupt()?;
            Ok(is_gone(api, pod)?.then_some(()))
        })
    })
}

/// Deletes the pods that were bound to the old node just as the pause began. They could not start.
pub fn delete_misplaced(api: &Api, claim: &str, new_node: &str) -> anyhow::Result<()> {
    let pods = users(api, &BTreeSet::from([claim.to_owned()]))?;
    let mut misplaced = pods.iter().filter(|pod| node(pod).is_some_and(|name| name != new_node));
    misplaced.try_for_each(|pod| api.delete_uid(&path(pod), meta::uid(pod)))
}
