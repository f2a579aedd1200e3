//! What becomes of a kind's sample when fields of it are set, one case to a line of the tables in `answers/`:
//!
//! ```text
//! KIND VERB [EDITS-OF-WHAT-IS-STORED -> ]EDITS => EXPECTED
//! ```
//!
//! Edits are `POINTER=JSON`, joined by ` & `. Expected is `ok`, or, joined likewise, parts of the refusal (of the
//! warnings, for the verb `warn`) or `POINTER=JSON` of what is written.

use registry::Context;
use serde_json::{Value, json};

use crate::samples::{Sample, name, samples};
use crate::support::{context, with};

fn check(table: &str) {
    let samples = samples();
    let wrong = |row: &str| {
        let (case, expected) = row.split_once(" => ").expect("a row expects something");
        let [kind, verb, edits] = case.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("malformed: {row}") };
        let sample = samples.iter().find(|(group, own, _)| kind == *own || kind == format!("{group}/{own}"));
        let (said, written) = answer(sample.expect("the kind has a sample"), verb, edits);
        (!expected.split(" & ").all(|part| holds(part, &said, &written))).then(|| format!("{row}\n  said: {said}"))
    };
    let wrong: Vec<_> = table.lines().filter_map(wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn holds(expected: &str, said: &str, written: &Value) -> bool {
    if expected.starts_with('/') {
        let (pointer, value) = field(expected);
        return said.is_empty() && *written.pointer(pointer).unwrap_or(&Value::Null) == value;
    }
    if expected == "ok" { said.is_empty() } else { said.contains(expected) }
}

fn answer((group, kind, sample): &Sample, verb: &str, edits: &str) -> (String, Value) {
    let rules = crate::support::rules_of(
        registry::TABLE.iter().find(|row| (row.group, row.kind) == (*group, *kind)).expect("a row"),
    );
    let ctx = Context { status: verb == "status", ..context() };
    let created = |edits: &str| {
        let mut object = edited(with(sample.clone(), "/metadata", json!({"name": name(kind), "uid": "u"})), edits);
        rules.default(&mut object).expect("decodes");
        rules.prepare_create(&mut object, &context()).expect("decodes");
        object
    };
    let (errors, written) = match verb {
        "warn" => return (rules.warnings(&created(edits)).expect("decodes").join("\n"), Value::Null),
        "create" => (rules.validate_create(&created(edits), &ctx), created(edits)),
        _ => {
            let (before, edits) = edits.split_once(" -> ").unwrap_or(("", edits));
            let old = edited(created(""), before);
            let mut new = edited(old.clone(), edits);
            rules.default(&mut new).expect("decodes");
            rules.prepare_update(&mut new, &old, &ctx).expect("decodes");
            (rules.validate_update(&new, &old, &ctx), new)
        }
    };
    (errors.expect("decodes").iter().map(|error| format!("{error}; ")).collect::<Vec<_>>().concat(), written)
}

fn edited(object: Value, edits: &str) -> Value {
    edits.split_terminator(" & ").map(field).fold(object, |object, (pointer, value)| with(object, pointer, value))
}

fn field(text: &str) -> (&str, Value) {
    let (pointer, value) = text.split_once('=').expect("a pointer and a value");
    (pointer, serde_json::from_str(value).unwrap_or_else(|error| panic!("{text}: {error}")))
}

#[test]
fn status_metadata() {
    check(include_str!("answers/status_metadata.txt"));
}

#[test]
fn stored_before() {
    check(include_str!("answers/stored_before.txt"));
}

#[test]
fn accepted() {
    check(include_str!("answers/accepted.txt"));
}

#[test]
fn stored() {
    check(include_str!("answers/stored.txt"));
}

#[test]
fn gated() {
    check(include_str!("answers/gated.txt"));
}

#[test]
fn empty_enums() {
    check(include_str!("answers/empty_enums.txt"));
}

#[test]
fn workloads() {
    check(include_str!("answers/workloads.txt"));
}

#[test]
fn volumes() {
    check(include_str!("answers/volumes.txt"));
}

#[test]
fn pods() {
    check(include_str!("answers/pods.txt"));
}

#[test]
fn sizes_of_restart_rules() {
    let rules = json!(vec![json!({"exitCodes": {"values": vec![1; 256]}}); 21]);
    check(&format!("Pod create /spec/containers/0/restartPolicyRules={rules} => Too many: 21 & Too many: 256"));
}

#[test]
fn network() {
    check(include_str!("answers/network.txt"));
}

#[test]
fn cluster() {
    check(include_str!("answers/cluster.txt"));
}

#[test]
fn groups() {
    check(include_str!("answers/groups.txt"));
}

#[test]
fn sizes_in_the_groups() {
    let patterns = json!([{"action": "Ignore", "onPodConditions": vec![json!({"type": "A"}); 21]}]);
    check(&format!("Job create /spec/podFailurePolicy/rules={patterns} => onPodConditions: Too many: 21"));
    let long = json!("0".repeat(256 << 10));
    let rules = json!([{"succeededIndexes": long}]);
    check(&format!("Job create /spec/completionMode=\"Indexed\" & /spec/successPolicy/rules={rules} => Too long"));
    check(&format!("StorageClass create /parameters/a={long} => parameters: Too long"));
    check(&format!("CSINode create /spec/drivers/0/nodeID=\"{}\" => 256 characters or less", "n".repeat(257)));
}

#[test]
fn warnings() {
    check(include_str!("answers/warnings.txt"));
}

#[test]
fn words() {
    check(include_str!("answers/words.txt"));
}

#[test]
fn form() {
    check(include_str!("answers/form.txt"));
}

#[test]
fn advice() {
    check(include_str!("answers/advice.txt"));
}

#[test]
fn shown() {
    check(include_str!("answers/shown.txt"));
}

#[test]
fn a_long_message_of_health() {
    let device = json!({"resourceID": "x", "health": "Healthy", "message": "m".repeat(1025)});
    let statuses = json!([{"name": "other", "allocatedResourcesStatus": [{"name": "a.io/b", "resources": [device]}]}]);
    check(&format!("Pod status /status/containerStatuses={statuses} => resources[0].message: Too long"));
}
