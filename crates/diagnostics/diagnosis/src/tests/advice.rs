//! Tests that advice does no harm.

use serde_json::json;

use crate::findings::{command_flags, risk};

/// Advice with one of these words may do harm.
const VERBS: &str = "delete remove recreate lower reduce relax stop free disable tolerate force drain shorten drop \
    evict erase wipe reset uninstall privileged cordon down";
/// Phrases with such a word that remove neither capacity, data nor a security control.
const HARMLESS: &[&str] = &[
    "reduce the program's memory use",
    "remove the cause",
    "recreate the Job",
    "recreate the pod unless",
    "remove the deadline",
    "remove the alias",
    "remove the duplicate",
    "remove the pattern",
    "remove hostNetwork",
    "remove the setting to let it scale up",
    "remove resources.limits.cpu",
    "relax the probe",
    "lower the target",
    "lower the partition",
    "lower ports need",
    "has a free address",
    "recreate it with kubectl create secret tls",
    // The scheduler's obstacles.
    "remove hostPort",
    "remove {key}={value} from the nodeSelector",
    "relax the required node affinity",
];

#[test]
fn changes_undo_and_managers() {
    super::run(include_str!("advice.yaml"), true);
}

/// Concatenates the source files below `path`, without the tests and the table of risks.
fn source_of_checks(path: &std::path::Path) -> String {
    match path.read_dir() {
        _ if path.ends_with("src/tests") || path.ends_with("findings/risk.rs") => String::new(),
        Ok(entries) => entries.flatten().map(|entry| source_of_checks(&entry.path())).collect(),
        Err(_) => std::fs::read_to_string(path).expect("a source file"),
    }
}

#[test]
fn all_advice_that_may_do_harm_is_classified() {
    let source = source_of_checks(concat!(env!("CARGO_MANIFEST_DIR"), "/src").as_ref());
    let code = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    // Advice is a sentence, or the last text on a line that builds an obstacle.
    let advice = Vec::from_iter(code.flat_map(|line| {
        let texts = Vec::from_iter(line.split('"').skip(1).step_by(2));
        let is_change = line.contains("obstacle(") || line.contains("let change = ");
        let change = texts.last().copied().filter(|_| is_change);
        texts.into_iter().filter(|text| text.ends_with('.')).chain(change)
    }));
    let known = Vec::from_iter(risk::RISKY_STEPS.iter().flat_map(|step| step.0).chain(HARMLESS).copied());
    let unused = Vec::from_iter(
        known.iter().filter(|it| advice.iter().all(|text| risk::find_first_phrase(text, &[it]).is_none())),
    );
    assert!(unused.is_empty(), "no advice has these phrases: {unused:?}");
    let unclassified = Vec::from_iter(advice.iter().filter(|text| {
        let rest = known.iter().fold(text.to_lowercase(), |rest, it| rest.replace(&it.to_lowercase(), ""));
        rest.split(|c: char| !c.is_alphabetic()).any(|word| VERBS.split_whitespace().any(|verb| verb == word))
    }));
    assert!(unclassified.is_empty(), "add these to risk::RISKY_STEPS or to HARMLESS: {unclassified:#?}");
}

#[test]
fn a_harmful_step_never_leads_and_says_what_it_removes() {
    for (phrases, _, harm, first) in risk::RISKY_STEPS {
        assert!(risk::RISKY_STEPS.iter().all(|step| risk::find_first_phrase(first, step.0).is_none()), "{first}");
        for (start, leads) in [("", true), ("Change a or b; and ", true), ("Wait, or ", false), ("Wait. ", false)] {
            let mut advice = format!("{start}{}.", phrases[0]);
            risk::add_cautions(&mut advice);
            assert!(advice.starts_with(first) == leads && advice.ends_with(&format!("{harm}.")), "{advice}");
        }
    }
}

#[test]
fn silenced_advice_is_guarded_and_gets_flags() {
    let templates = super::yaml(include_str!("templates.yaml"));
    let pod = json!({"metadata": {"annotations": {crate::cluster::object::SILENCE_ANNOTATION: "Unschedulable"}}});
    let node = json!({"spec": {"taints": [{"key": "quarantine", "effect": "NoSchedule"}]}});
    let objects = vec![super::object(&templates, "Pending/p", &pod), super::object(&templates, "Node/n1", &node)];
    let mut diagnosis = super::Cluster { objects, ..Default::default() }.diagnose();
    diagnosis.add_flag("--context=c");
    let [problem] = &diagnosis.silenced[..] else { panic!("{diagnosis}") };
    assert!(problem.fix.contains("Caution: bypassing a taint"), "{problem}");
    assert!(problem.command.ends_with(" --context=c"), "{problem}");
}

#[test]
fn an_undo_is_classified_by_its_direction() {
    use risk::LossKind::{Capacity, Data, Security};
    for (kind, path, before, after, expected) in [
        ("Cluster", "spec.instances", "1", "3", Some(Capacity)),
        ("Deployment", "spec.replicas", "3", "0", None),
        ("Cluster", "spec.storage.size", "1Gi", "2Gi", Some(Data)),
        ("Deployment", "spec.volumes[v]", "", r#"{"persistentVolumeClaim":{}}"#, Some(Data)),
        ("Deployment", "spec.volumes[v].persistentVolumeClaim.claimName", "data", "dtaa", None),
        ("Deployment", "spec.hostNetwork", "true", "", Some(Security)),
        ("Deployment", "spec.hostNetwork", "", "true", None),
        ("Deployment", "spec.containers[c].env[REQUIRE_TLS].value", "false", "true", Some(Security)),
        ("ResourceQuota", "spec.hard.pods", "", "1", Some(Security)),
        ("ResourceQuota", "spec.hard.pods", "10", "1", None),
        ("ValidatingWebhookConfiguration", "webhooks[a].failurePolicy", "Ignore", "Fail", Some(Security)),
        ("ValidatingWebhookConfiguration", "webhooks[a].clientConfig.service.port", "443", "44", None),
    ] {
        let fields = [json!({"path": path, "before": before, "after": after})];
        assert_eq!(risk::undo_harm(kind, "Updated", &fields, None).map(|harm| harm.0), expected, "{path} {after}");
    }
}

#[test]
fn flags_reach_each_program_and_leave_a_patch_alone() {
    for (command, flag, expected) in [
        ("helm rollback a 1", "--context=b c", "helm rollback a 1 '--kube-context=b c'"),
        ("helm rollback a 1", "--cluster=b", ""),
        ("kubectl auth can-i --as a", "--as=b", "kubectl auth can-i --as a"),
        ("kubectl patch -p 'a | kubectl b'", "--context=c", "kubectl patch -p 'a | kubectl b' --context=c"),
    ] {
        let mut command = command.to_owned();
        command_flags::add(&mut command, flag);
        assert_eq!(command, expected);
    }
}
