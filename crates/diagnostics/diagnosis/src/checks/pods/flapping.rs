//! Pods that are ready now, but fail from time to time.

use serde_json::Value;

use crate::checks::containers::container;
use crate::cluster::health::{STABLE_SECONDS, is_caused_by_node};
use crate::cluster::object::{Object as _, containers, statuses};
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

const MIN_FAILURES: i64 = 3;
const RECENT_SECONDS: i64 = 120;
/// A run shorter than this counts as a failed start, not as a periodic restart.
const MIN_SUCCESSFUL_RUN_SECONDS: i64 = 30;

pub fn check(cx: &mut Investigation<'_>, pod: &Value) {
    let events = Events::notable_of(cx, pod);
    statuses(pod).for_each(|status| check_restarts(cx, pod, status, &events));
    let ready_for = pod.condition("Ready", "True").map_or(0, |ready| cx.age(ready, "/lastTransitionTime"));
    for event in events.iter().filter(|it| it.is_warning && it.count >= MIN_FAILURES && it.age < RECENT_SECONDS) {
        let (cause, field) = match event.message.split_once(" probe ") {
            Some(("Readiness", _)) => (Cause::ReadinessProbe, "readinessProbe"),
            Some(("Liveness", _)) => (Cause::LivenessProbe, "livenessProbe"),
            _ => continue,
        };
        let Some(probe) = containers(pod).find(|it| it["name"] == event.container).map(|it| &it[field]) else {
            continue;
        };
        // A slow start fails every probe until the pod becomes ready, and none after.
        let has_gaps = event.span > (event.count + 1) * probe.int("/periodSeconds").max(probe.int("/timeoutSeconds"));
        if has_gaps || event.age + 1 < ready_for {
            cx.suspect(
                Certainty::Symptom,
                cause,
                &format!("The {field} of container {} fails intermittently", event.container),
            )
            .fact(container::describe_probe(probe))
            .fact(format!("{}, {} times", event.describe().trim_end(), event.count))
            .fix("Find out why the program is sometimes slow or failing, or relax the probe.");
        }
    }
    if let Some(condition) = pod.condition("PodResizePending", "True") {
        cx.suspect(Certainty::Latent, Cause::ResourceStarvation, "The node cannot give the pod its new resources")
            .fact(text::condition(condition));
    }
}

fn check_restarts(cx: &mut Investigation<'_>, pod: &Value, status: &Value, events: &Events) {
    let exit = status.at("/lastState/terminated");
    if !status.has("/state/running") || !exit.has("/startedAt") || is_caused_by_node(pod, exit) {
        return;
    }
    let (uptime, last_run) =
        (cx.age(status, "/state/running/startedAt"), cx.age(exit, "/startedAt") - cx.age(exit, "/finishedAt"));
    let restarts = status.int("/restartCount");
    let is_periodic = restarts >= MIN_FAILURES && last_run >= MIN_SUCCESSFUL_RUN_SECONDS && uptime < 2 * last_run;
    let certainty = match exit.text("/reason") {
        "OOMKilled" if is_periodic => Certainty::Symptom,
        _ if is_periodic && last_run < 6 * STABLE_SECONDS => Certainty::Symptom,
        _ if uptime < STABLE_SECONDS && !cx.is_scan() => Certainty::Advice,
        _ => return,
    };
    container::suspect_restart(cx, pod, status, events, certainty);
}
