//! A CronJob starts Jobs, which are suspended, lose pods, and are cleaned up.

use std::sync::Arc;

use api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{EMPTY, NAMESPACE, NODES, Scenario, template};
use crate::convergence::{condition, owned, unless};
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::Api;
use crate::world::{World, named};

pub const SCENARIO: Scenario = Scenario {
    name: "jobs",
    controllers: "cronjob ttl-after-finished",
    kinds: "pods nodes leases jobs cronjobs",
    begin,
    act,
    end,
    expectations: &[("cronjobs", cron_job), ("jobs", |_, job| unless(job["spec"][TTL].is_null(), job))],
    forbids: |then, change, before| started_twice(then, change, before).or_else(|| cleared_early(change)),
    ..EMPTY
};

const TTL: &str = "ttlSecondsAfterFinished";
const CRON: (&str, &str) = (NAMESPACE, "cron");

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    nodes.join(NODES[0]);
    let mut spec = match world.rng.within(0..4) {
        0 => json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 1}),
        1 => json!({"podFailurePolicy": {"rules": [
            {"action": world.rng.one(["Ignore", "FailJob"]), "onExitCodes": {"operator": "In", "values": [1]}},
        ]}}),
        2 => json!({"activeDeadlineSeconds": 15}),
        _ => json!({"backoffLimit": 1}),
    };
    spec["template"] = template("work", "Never");
    // Fires in the first three minutes of the simulation, and then not until the next day.
    let cron = json!({"schedule": "1-3 0 * * *", "concurrencyPolicy": world.rng.one(["Allow", "Forbid", "Replace"]),
        "successfulJobsHistoryLimit": world.rng.within(0..2), "jobTemplate": {"spec": spec}});
    world.make("cronjobs", NAMESPACE, json!({"metadata": {"name": CRON.1}, "spec": cron}));
    spec[TTL] = world.rng.within(0..20).into();
    world.make("jobs", NAMESPACE, json!({"metadata": {"name": "once"}, "spec": spec}));
}

fn act(world: &Arc<World>, _: &Arc<Nodes>) {
    let suspend = json!({"spec": {"suspend": world.rng.percent(60)}});
    match (world.rng.within(0..4), world.any("jobs")) {
        (0, _) => world.patch("cronjobs", CRON, suspend),
        (1, Some(job)) => world.patch("jobs", named(&job), suspend),
        (2, _) => world.patch("jobs", (NAMESPACE, "once"), json!({"spec": {TTL: 60}})),
        _ => world.delete_any("pods"),
    }
}

fn end(world: &Arc<World>, _: &Arc<Nodes>) {
    for plural in ["cronjobs", "jobs"] {
        world.all(plural).iter().for_each(|one| world.patch(plural, named(one), json!({"spec": {"suspend": false}})));
    }
}

fn finished(job: &Value) -> Option<Timestamp> {
    let end = condition(job, "Complete", "True").or(condition(job, "Failed", "True"))?;
    end["lastTransitionTime"].as_str()?.parse().ok()
}

fn cron_job(api: &Api, cron: &Value) -> Vec<String> {
    let kept = owned(api, "jobs", cron).into_iter().filter_map(|job| condition(job, "Complete", "True")).count();
    let is_tidy = cron["spec"]["successfulJobsHistoryLimit"].as_u64() >= u64::try_from(kept).ok();
    let status = &cron["status"];
    unless(is_tidy && status["active"].is_null() && status["lastScheduleTime"] == "2026-01-01T00:03:00Z", cron)
}

fn started_twice(then: &Store, change: &Change, before: &[Change]) -> Option<String> {
    let name = meta::name(change.made("jobs")?);
    if before.iter().filter_map(|earlier| earlier.made("jobs")).any(|job| meta::name(job) == name) {
        return Some(format!("{name} runs a second time"));
    }
    let running = then.each("jobs").filter(|job| meta::controller(job).is_some() && finished(job).is_none()).count();
    let policy = &then.each("cronjobs").next()?["spec"]["concurrencyPolicy"];
    (running > 1 && policy != "Allow").then(|| format!("{name} runs beside another, despite {policy}"))
}

fn cleared_early(change: &Change) -> Option<String> {
    let job = change.written("jobs").or(change.removed("jobs")).filter(|job| meta::is_deleting(job))?;
    let ttl = job["spec"][TTL].as_i64()?;
    let is_now = change.new.is_some() && !meta::is_deleting(change.old.as_ref()?);
    let is_due = finished(job).is_some_and(|end| end.as_second() + ttl <= change.at.as_second());
    (is_now && !is_due).then(|| format!("{} is deleted before its time", meta::name(job)))
}
