//! A `Draft` gives the same results as separate strategy calls, which convert the whole object at every step.

use registry::{Changed, Context, Draft};
use serde_json::{Error, Value, json};

use crate::samples::{name, samples};
use crate::support::{Rules, context, rules};

/// Returns copies of a value in which one field is removed, emptied or negative.
fn variants(value: &Value) -> Vec<Value> {
    let mut found = Vec::new();
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let mut copy = fields.clone();
                copy.remove(name);
                found.push(copy.clone().into());
                for variant in variants(field) {
                    copy.insert(name.clone(), variant);
                    found.push(copy.clone().into());
                }
            }
        }
        Value::Array(items) => {
            found.extend(items.iter().flat_map(variants).map(|item| json!([item])).chain([json!([])]))
        }
        Value::String(_) => found.push(json!("")),
        Value::Number(_) => found.push(json!(-1)),
        Value::Null | Value::Bool(_) => {}
    }
    found
}

/// Runs one write both ways, with the server's edits of the metadata, and returns the prepared object.
fn compare(strategy: Rules, sent: &Value, old: Option<&Value>, ctx: &Context) -> Result<Value, Error> {
    let mut expected = sent.clone();
    strategy.default(&mut expected)?;
    let mut draft = Draft::defaulted(strategy.0, sent.clone()).expect("the same object decodes");
    for object in [&mut expected, draft.edit(Changed::Metadata)] {
        object["metadata"]["uid"] = "u-1".into();
    }
    match old {
        Some(old) => strategy.prepare_update(&mut expected, old, ctx)?,
        None => strategy.prepare_create(&mut expected, ctx)?,
    }
    match old {
        Some(old) => draft.prepare_update(strategy.0, old, ctx),
        None => draft.prepare_create(strategy.0, ctx),
    }
    .expect("the same object decodes");
    assert_eq!(*draft, expected, "{sent}");
    assert_eq!(draft.check(strategy.0, old, ctx).ok(), strategy.check(&expected, old, ctx).ok(), "{sent}");
    Ok(expected)
}

fn compare_variants(strategy: Rules, sample: &Value) {
    let stored = compare(strategy, sample, None, &context()).expect("the sample decodes");
    for sent in variants(sample).iter().chain([sample, &stored]) {
        if compare(strategy, sent, None, &context()).is_ok() {
            for status in [false, true] {
                compare(strategy, sent, Some(&stored), &Context { status, ..context() }).expect("it decoded before");
            }
        }
    }
}

#[test]
fn every_kind_gets_the_same_object_errors_and_warnings() {
    for (group, kind, mut sample) in samples() {
        sample["metadata"] = json!({"name": name(kind), "namespace": "default", "labels": {"app": "a"}});
        for row in registry::TABLE.iter().filter(|row| row.group == group && row.kind == kind) {
            compare_variants(crate::support::rules_of(row), &sample);
        }
    }
}

#[test]
fn a_pod_spec_that_preparation_changes_is_encoded_again() {
    let term = json!({"topologyKey": "zone", "labelSelector": {}, "matchLabelKeys": ["app"]});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let preferred =
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]});
    for (part, field, value) in [
        ("metadata", "annotations", json!({"container.apparmor.security.beta.kubernetes.io/c": "unconfined"})),
        ("spec", "topologySpreadConstraints", json!([term])),
        ("spec", "affinity", json!({"podAffinity": required})),
        ("spec", "affinity", json!({"podAntiAffinity": preferred})),
    ] {
        let mut pod = json!({"metadata": {"name": "a", "labels": {"app": "a"}}});
        pod["spec"] = json!({"containers": [{"name": "c", "image": "i"}]});
        pod[part][field] = value;
        compare_variants(rules("Pod"), &pod);
    }
}

#[test]
fn validation_sees_an_edit_whatever_was_declared() {
    let containers =
        |name: &str| json!([{"name": name, "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]);
    let pod = json!({"metadata": {"name": "a", "annotations": {"controller.kubernetes.io/pod-deletion-cost": "1"}},
        "spec": {"containers": containers("a"), "initContainers": containers("b"), "volumes": [{"name": "v"}],
            "tolerations": [{"operator": "Exists"}], "serviceAccountName": "a", "priorityClassName": "a",
            "preemptionPolicy": "Never", "imagePullSecrets": [{"name": "a"}]}});
    let role = json!({"metadata": {"name": "a"}, "rules": [{"apiGroups": [""], "resources": ["a"], "verbs": ["get"]}]});
    for (strategy, sent) in [(rules("Pod"), pod), (rules("Role"), role)] {
        let draft = || Draft::defaulted(strategy.0, sent.clone()).expect("it decodes");
        let mut rejected = 0;
        for edited in variants(&draft()) {
            let Ok(expected) = strategy.check(&edited, None, &context()) else { continue };
            rejected += usize::from(!expected.0.is_empty());
            for declared in [Changed::Nothing, Changed::Metadata, Changed::PodAdditions, Changed::Spec] {
                let mut draft = draft();
                draft.edit(declared).clone_from(&edited);
                assert_eq!(
                    draft.check(strategy.0, None, &context()).expect("it decodes"),
                    expected,
                    "{declared:?} {edited}"
                );
            }
        }
        assert!(rejected > 0);
    }
}

#[test]
fn creates_and_updates_decode_once_and_encode_once() -> Result<(), Error> {
    let kinds = ["Secret", "Role", "RoleBinding", "Deployment", "ReplicaSet", "Node", "Service"];
    for (_, kind, mut sample) in samples().into_iter().filter(|(_, kind, _)| kinds.contains(kind)) {
        sample["metadata"] = json!({"name": "a", "namespace": "default"});
        let (strategy, ctx) = (rules(kind), &context());
        // Filling in zero values would take another conversion.
        strategy.default(&mut sample)?;
        for old in [None, Some(&sample)] {
            let mut draft = Draft::defaulted(strategy.0, sample.clone())?;
            draft.edit(Changed::Metadata)["metadata"]["uid"] = "u-1".into();
            match old {
                Some(old) => draft.prepare_update(strategy.0, old, ctx)?,
                None => draft.prepare_create(strategy.0, ctx)?,
            }
            draft.check(strategy.0, old, ctx)?;
            assert_eq!((draft.conversions().decoded, draft.conversions().encoded), (1, 1), "{kind}");
        }
    }
    Ok(())
}

#[test]
fn preparation_is_skipped_only_if_it_changes_nothing() -> Result<(), Error> {
    let condition = json!({"type": "Ready", "status": "True", "observedGeneration": 1});
    let source = json!({"configMap": {"name": "a"}});
    let device = json!({"name": "a", "taints": [{"key": "a", "timeAdded": "2026-01-01T00:00:00Z"}]});
    for (kind, mut stored) in [
        ("Pod", json!({"status": {"qosClass": "BestEffort", "observedGeneration": 1, "conditions": [condition]}})),
        ("Node", json!({"spec": {"configSource": source, "podCIDR": "10.0.0.0/24"}, "status": {"phase": "Running"}})),
        ("Node", json!({"status": {"config": {"active": source}}})),
        ("Service", json!({"spec": {"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"]}})),
        ("ServiceAccount", json!({"secrets": [{"name": "a", "namespace": "b"}]})),
        ("Namespace", json!({"spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Terminating"}})),
        ("PersistentVolumeClaim", json!({"spec": {"dataSource": {"kind": "A"}}, "status": {"phase": "Bound"}})),
        ("ResourceSlice", json!({"spec": {"devices": [device]}})),
        ("ResourceSlice", json!({"spec": {"devices": [{"attributes": {"a": {"ints": [1]}}}]}})),
    ] {
        stored["metadata"] = json!({"name": "a", "ownerReferences": [{"name": "b"}]});
        rules(kind).default(&mut stored)?;
        for sent in variants(&stored).iter().filter(|sent| compare(rules(kind), sent, None, &context()).is_ok()) {
            for status in [false, true] {
                compare(rules(kind), sent, Some(&stored), &Context { status, ..context() })?;
            }
        }
    }
    Ok(())
}
