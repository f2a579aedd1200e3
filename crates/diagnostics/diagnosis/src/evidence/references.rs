//! The ConfigMaps and Secrets that a pod refers to.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::health;
use crate::cluster::inventory::LIMIT_REACHED;
use crate::cluster::object::{Object as _, containers, secret_value, statuses};
use crate::cluster::source::{CONFIG_MAP, SECRET};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::{config_drift, missing};
use crate::findings::report::{Cause, Reference};
use crate::syntax::{text, typos};

/// Shorter values occur in ordinary text, where masking them would reveal them.
const MIN_MASKED_BYTES: usize = 4;

/// Nearly every pod mounts this ConfigMap, and a controller recreates it.
const ROOT_CA: &str = "kube-root-ca.crt";

pub const WITHHELD_NOTICE: &str = "(withheld, because it may show an earlier value of a Secret)";

struct ConfigUse<'a> {
    used_by: String,
    keys: Vec<&'a str>,
    is_optional: bool,
    is_volume: bool,
}

/// The uses of each object, by whether it is a Secret and by name.
fn config_uses<'a>(pod: &'a Value) -> BTreeMap<(bool, &'a str), Vec<ConfigUse<'a>>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    // The fields are named `configMap{suffix}` and `secret{suffix}`. The suffix is empty in volumes.
    let mut add = |parent: &'a Value, suffix: &str, used_by: String| {
        for (is_secret, field) in [(false, "configMap"), (true, "secret")] {
            let source = &parent[format!("{field}{suffix}")];
            let Some(name) = source["name"].as_str().or(source["secretName"].as_str()) else { continue };
            let keys = source.items("/items").chain([source]).filter_map(|item| item["key"].as_str()).collect();
            let (is_optional, is_volume) = (source.flag("/optional"), suffix.is_empty());
            all.entry((is_secret, name)).or_default().push(ConfigUse {
                used_by: used_by.clone(),
                keys,
                is_optional,
                is_volume,
            });
        }
    };
    for container in containers(pod) {
        let name = container.text("/name");
        for variable in container.items("/env") {
            add(&variable["valueFrom"], "KeyRef", format!("variable {} of container {name}", variable.text("/name")));
        }
        container.items("/envFrom").for_each(|source| add(source, "Ref", format!("envFrom of container {name}")));
    }
    // The kubelet ignores volumes that no container mounts.
    let mounts = Vec::from_iter(containers(pod).flat_map(|container| container.items("/volumeMounts")));
    for volume in pod.items("/spec/volumes").filter(|volume| mounts.iter().any(|mount| mount["name"] == volume["name"]))
    {
        for source in volume.items("/projected/sources").chain([volume]) {
            add(source, "", format!("volume {}", volume.text("/name")));
        }
    }
    all
}

/// Returns the ConfigMaps and Secrets that a pod uses.
pub fn objects(pod: &Value) -> impl Iterator<Item = Reference> {
    config_uses(pod)
        .into_keys()
        .map(|(is_secret, name)| Reference::named(if is_secret { SECRET } else { CONFIG_MAP }, pod.namespace(), name))
}

/// Whether a key of a ConfigMap or Secret can reach the pod.
pub(crate) fn may_read(pod: &Value, object: &Reference, key: &str) -> bool {
    let uses = config_uses(pod).remove(&(object.kind == "Secret", object.name.as_str())).unwrap_or_default();
    uses.iter().any(|usage| usage.keys.is_empty() || usage.keys.contains(&key))
}

/// Reports required objects and keys that do not exist.
pub fn check(cx: &mut Investigation<'_>, pod: &Value) {
    check_objects(cx, pod, true);
}

fn check_objects(cx: &mut Investigation<'_>, pod: &Value, with_keys: bool) {
    let namespace = pod.namespace();
    for ((is_secret, name), mut uses) in config_uses(pod) {
        uses.retain(|usage| !usage.is_optional);
        if uses.is_empty() || (name == ROOT_CA && pod.is_ready()) {
            continue;
        }
        let (kind, cause) =
            if is_secret { (SECRET, Cause::MissingSecret) } else { (CONFIG_MAP, Cause::MissingConfigMap) };
        let needs_content = with_keys && name != ROOT_CA && uses.iter().any(|usage| !usage.keys.is_empty());
        if !needs_content && cx.inventory.is_some_and(|inventory| inventory.exists(kind, namespace, name) == Some(true))
        {
            continue;
        }
        match cx.get(kind, namespace, name) {
            Lookup::Found(object) => uses.iter().for_each(|usage| check_keys(cx, &object, usage)),
            Lookup::Missing => {
                missing::report(cx, cause, kind, namespace, name)
                    .fact(format!("Required by {}", text::list(uses.iter().map(|usage| &usage.used_by))))
                    .fix("Create it, correct the name, or mark the reference optional.");
            }
            Lookup::Unchecked => {}
        }
    }
}

/// Reports what was deleted after a healthy pod started.
pub fn check_running(cx: &mut Investigation<'_>, pod: &Value, with_keys: bool) {
    if pod.text("/spec/restartPolicy") == "Never" {
        return;
    }
    let first = cx.findings.len();
    check_objects(cx, pod, with_keys);
    cx.add_evidence_from(first, "The pod is ready now, but it cannot start again without this");
}

fn check_keys(cx: &mut Investigation<'_>, object: &Value, usage: &ConfigUse<'_>) {
    let binary = object.pairs("/binaryData").into_iter().filter(|_| usage.is_volume);
    let present = Vec::from_iter(object.pairs("/data").into_iter().chain(binary).map(|(key, _)| key));
    for key in usage.keys.iter().filter(|key| !present.contains(key)) {
        cx.report(Cause::MissingKey, &format!("{} {} has no key {key}", object.text("/kind"), object.name()))
            .fact(format!("Required by {}", usage.used_by))
            .fact(format!("Available keys: {}", text::list(&present)))
            .facts(typos::suggest(key, present.iter().copied()))
            .group_by(&format!("{} {key}", object.uid()))
            .blame([Reference::to(object)])
            .fix("Add the key, correct its name, or mark the reference optional.")
            .next(Reference::to(object).kubectl("describe"));
    }
}

/// Masks the values of the pod's Secrets in the findings from `first` on, since programs and probes may print them.
pub(crate) fn mask_secrets(cx: &mut Investigation<'_>, pod: &Value, first: usize) {
    let could_have_values =
        |status: &Value| health::has_run(status) || status.text("/state/waiting/reason").ends_with("ContainerError");
    if first < cx.findings.len() && statuses(pod).any(could_have_values) {
        let mut problems = cx.findings.split_off(first);
        let lines = problems.iter_mut().flat_map(|it| it.evidence.iter_mut().chain(&mut it.logs));
        let mut lines = Vec::from_iter(lines);
        withhold_messages(cx, pod, &mut lines);
        mask(cx, pod, lines);
        cx.findings.extend(problems);
    }
}

/// Masks the values of the pod's Secrets in `lines`.
pub fn mask(cx: &mut Investigation<'_>, pod: &Value, lines: Vec<&mut String>) {
    let mut values = Vec::new();
    for (_, name) in config_uses(pod).into_keys().filter(|(is_secret, _)| *is_secret && !lines.is_empty()) {
        let secret = cx.read(SECRET, pod.namespace(), name);
        // A limit of the scan must not reveal what a diagnosis of the pod would mask.
        if secret.as_ref().is_err_and(|reason| reason == LIMIT_REACHED) {
            cx.unchecked("the output of all containers", LIMIT_REACHED);
            return lines.into_iter().for_each(|line| "***".clone_into(line));
        }
        let secret = cx
            .or_unchecked(&format!("the container output for values of Secret {name}"), secret)
            .flatten()
            .unwrap_or_default();
        for (key, encoded) in secret.pairs("/data") {
            let decoded = secret_value(&secret, key);
            // Operators store the server's address in the same Secret as its password. It is no secret if the pod
            // spec also has it.
            let is_literal = || containers(pod).flat_map(|it| it.items("/env")).any(|it| it["value"] == decoded);
            if matches!(key, "host" | "hostname" | "port") && is_literal() {
                continue;
            }
            let parts = decoded.lines().map(str::trim).chain([encoded]).filter(|part| part.len() >= MIN_MASKED_BYTES);
            values.extend(parts.filter(|part| lines.iter().any(|line| line.contains(part))).map(str::to_owned));
        }
    }
    // Mask the longest values first, because one value may contain another.
    values.sort_by_key(|value| Reverse(value.len()));
    for line in lines {
        values.iter().for_each(|value| *line = line.replace(value, "***"));
    }
}

/// When the current or previous instance of a container started.
pub fn started(status: &Value, previous: bool) -> Option<Timestamp> {
    let current = status.time("/state/running/startedAt").or(status.time("/state/terminated/startedAt"));
    let last = status.time("/lastState/terminated/startedAt");
    if previous { last.or(current) } else { current.or(last) }
}

/// Whether a container may know Secret values that no longer exist, and so cannot be masked.
pub(crate) fn may_hold_old_secret(cx: &mut Investigation<'_>, pod: &Value, started: Option<Timestamp>) -> bool {
    // A container that failed to start has the time zero.
    let Some(started) = started.filter(|time| time.as_second() > 0) else { return false };
    config_uses(pod).into_iter().filter(|((is_secret, _), _)| *is_secret).any(|((_, name), uses)| {
        let is_old = match cx.read(SECRET, pod.namespace(), name) {
            Ok(Some(secret)) => {
                let lost_key = |old: Value| old.pairs("/data").iter().any(|(key, _)| secret["data"][key].is_null());
                config_drift::last_write(&secret) > Some(started)
                    || config_drift::object_at_time(cx.source, SECRET, &secret, started).is_some_and(lost_key)
            }
            // If an optional Secret is deleted, only a container that has not restarted since still has its values.
            Ok(None) => uses.iter().any(|it| !it.is_optional) || statuses(pod).any(|it| it.has("/state/running")),
            Err(_) => false,
        };
        if is_old {
            let reason = format!("Secret {name} is missing or newer than the container, so it cannot be masked");
            cx.not_examined(&format!("the output of pod {}", pod.name()), &reason);
        }
        is_old
    })
}

/// Cuts off termination messages and the output of exec probes, if they cannot be masked.
fn withhold_messages(cx: &mut Investigation<'_>, pod: &Value, lines: &mut [&mut String]) {
    const PROBE: &str = "probe failed: ";
    let probes = ["/readinessProbe/exec", "/livenessProbe/exec", "/startupProbe/exec"];
    let has_exec = containers(pod).any(|container| probes.iter().any(|probe| container.has(probe)));
    for status in statuses(pod) {
        let messages = ["/state/terminated/message", "/lastState/terminated/message"].map(|at| status.text(at).trim());
        for line in &mut *lines {
            let message = messages.iter().filter(|it| it.len() >= MIN_MASKED_BYTES).find_map(|it| line.find(it));
            if let Some(start) = message.or(line.find(PROBE).filter(|_| has_exec).map(|start| start + PROBE.len()))
                && may_hold_old_secret(cx, pod, started(status, true))
            {
                line.replace_range(start.., WITHHELD_NOTICE);
            }
        }
    }
}
