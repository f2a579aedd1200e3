//! Variables and mounts that do not give a program the intended value.

use serde_json::Value;

use crate::checks::routing::certificate;
use crate::cluster::object::{Object as _, secret_value, statuses};
use crate::cluster::source::{CONFIG_MAP, SECRET};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::program::{self, Program};
use crate::evidence::{config_drift, missing};
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::{text, typos};

pub fn check(cx: &mut Investigation<'_>, program: &Program<'_>) {
    check_variables(cx, program);
    for variable in program.spec.items("/env") {
        check_source(cx, program, &variable["valueFrom"], "KeyRef", &Value::Null);
    }
    for source in program.spec.items("/envFrom") {
        check_source(cx, program, source, "Ref", &Value::Null);
    }
    for mount in program.spec.items("/volumeMounts") {
        check_source(cx, program, program::volume(program.pod, mount), "", mount);
    }
}

fn check_variables(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let variables = program.spec.items("/env").as_slice();
    for (index, variable) in variables.iter().enumerate() {
        let (name, later) = (variable.text("/name"), &variables[index + 1..]);
        let subject = format!("Variable {name} of container {}", program.name);
        let extends = |other: &Value| other.text("/value").contains(&format!("$({name})"));
        if later.iter().any(|other| other["name"] == name && other != variable && !extends(other)) {
            cx.suspect(
                program.certainty(Certainty::Advice),
                Cause::Misconfigured,
                &format!("{subject} is defined twice"),
            )
            .fix("Remove the duplicate. The last value overrides the first.");
        }
        let value = variable.text("/value").replace("$$", "");
        for (used, _) in value.split("$(").skip(1).filter_map(|rest| rest.split_once(')')) {
            let is_in = |variables: &[Value]| variables.iter().any(|other| other["name"] == used);
            let may_exist =
                program.spec.has("/envFrom/0") || used.contains("_SERVICE_") || used.contains(char::is_lowercase);
            if !is_in(&variables[..index]) && (is_in(later) || !may_exist) {
                cx.suspect(
                    Certainty::Latent,
                    Cause::Misconfigured,
                    &format!("{subject} has $({used}), which is not expanded"),
                )
                .fix(&format!("Define {used} earlier in env than {name}."));
            }
        }
    }
}

/// Checks the ConfigMap or Secret in the field `configMap{suffix}` or `secret{suffix}` of `parent`, such as
/// `secretKeyRef`. `mount` is null for variables.
fn check_source(cx: &mut Investigation<'_>, program: &Program<'_>, parent: &Value, suffix: &str, mount: &Value) {
    for (field, kind, cause) in
        [("configMap", CONFIG_MAP, Cause::MissingConfigMap), ("secret", SECRET, Cause::MissingSecret)]
    {
        let (source, namespace) = (&parent[format!("{field}{suffix}")], program.pod.namespace());
        let Some(name) = source["name"].as_str().or(source["secretName"].as_str()) else { continue };
        match cx.get(kind, namespace, name) {
            Lookup::Found(object) => {
                check_content(cx, program, &object, source, mount);
                if mount.is_null() || mount.has("/subPath") || program.symptom.is_some() {
                    check_age(cx, program, &object, source, mount);
                }
            }
            Lookup::Missing
                if source.flag("/optional")
                    && (program.symptom.is_some()
                        || (!cx.is_scan() && missing::hint(cx, kind, namespace, name).is_some())) =>
            {
                cx.cap_certainty(program.certainty(Certainty::Advice), |cx| {
                    missing::report(cx, cause, kind, namespace, name)
                        .fact("The reference is optional, so the container started without it".to_owned());
                });
            }
            _ => {}
        }
    }
}

fn check_content(cx: &mut Investigation<'_>, program: &Program<'_>, object: &Value, source: &Value, mount: &Value) {
    let keys = Vec::from_iter(object.pairs("/data").into_iter().chain(object.pairs("/binaryData")).map(|(key, _)| key));
    let title = format!("{} {}", object.text("/kind"), object.name());
    let sub_path = mount["subPath"].as_str().filter(|_| !source.has("/items/0"));
    let optional = source["key"].as_str().filter(|_| source.flag("/optional"));
    if let Some(key) = sub_path.or(optional).filter(|key| !keys.contains(key)) {
        let hint = typos::suggest(key, keys.iter().copied());
        let is_named = program.errors.iter().any(|line| line.to_lowercase().contains(&key.to_lowercase()));
        let (certainty, effect) = match sub_path {
            Some(_) => (Certainty::Latent, "subPath mounts an empty directory"),
            None => (program.certainty(Certainty::Advice), "optional variable is not set"),
        };
        if sub_path.is_some() || is_named || (hint.is_some() && !cx.is_scan()) {
            cx.suspect(certainty, Cause::MissingKey, &format!("{title} has no key {key}, so the {effect}"))
                .fact(format!("Available keys: {}", text::list(&keys)))
                .facts(hint)
                .blame([Reference::to(object)]);
        }
    }
    if object["kind"] != "Secret" {
        return;
    }
    cx.cap_certainty(Certainty::Latent, |cx| certificate::check_validity(cx, object));
    for key in keys.iter().filter(|key| mount.is_null() && source["key"].as_str().is_none_or(|only| only == **key)) {
        let value = secret_value(object, key);
        if value.ends_with('\n') && value.lines().count() == 1 {
            let summary = format!("Key {key} of {title} has a trailing newline, which becomes part of the variable");
            cx.suspect(program.certainty(Certainty::Advice), Cause::Misconfigured, &summary)
                .fix("Encode the value with `echo -n`, or use stringData.");
        }
    }
}

fn check_age(cx: &mut Investigation<'_>, program: &Program<'_>, object: &Value, source: &Value, mount: &Value) {
    let status = statuses(program.pod).find(|status| status["name"] == program.name);
    let Some(started) = status.and_then(|status| status.time("/state/running/startedAt")) else { return };
    let key = source["key"].as_str().or(mount["subPath"].as_str().filter(|_| !source.has("/items/0")));
    let is_same = |old: Value| {
        ["data", "binaryData"].iter().all(|at| key.map_or(old[at] == object[at], |key| old[at][key] == object[at][key]))
    };
    if config_drift::last_write(object) > Some(started)
        && (object["kind"] == "Secret"
            || !config_drift::object_at_time(cx.source, CONFIG_MAP, object, started).is_some_and(is_same))
    {
        let (kind, name) = (object.text("/kind"), object.name());
        let summary =
            format!("{kind} {name} changed after container {} started, so its values may be stale", program.name);
        let reason = match mount {
            Value::Null => "Variables are set only when a container starts",
            _ if mount.has("/subPath") => "A subPath mount is never updated",
            _ => "Many programs read their files only once",
        };
        cx.suspect(program.certainty(Certainty::Advice), Cause::StaleConfiguration, &summary)
            .fact(reason.to_owned())
            .fix("Restart the pods, for example with kubectl rollout restart.");
    }
}
