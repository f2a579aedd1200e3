//! Diagnoses one object or connection.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::changes::{change, field_conflict};
use crate::checks::network::connection;
use crate::checks::operators::producer;
use crate::checks::rules;
use crate::cluster::object::Object as _;
use crate::cluster::source::{Kind, Source};
use crate::evidence::investigation::Investigation;
use crate::evidence::{missing, silence};
use crate::findings::outcome::Diagnosis;
use crate::findings::report::Reference;
use crate::scan::scan;
use crate::syntax::destination::Destination;

/// Explains what is wrong with `object`, which must have its `apiVersion` and `kind`. With a destination, explains why
/// the pod `object` cannot connect to it. For an active Namespace, scans its objects.
pub fn explain(source: &dyn Source, object: &Value, to: Option<&Destination>, now: Timestamp) -> Diagnosis {
    let (mut cx, reference) = (Investigation::new(source, now, rules::apply), Reference::to(object));
    let subject = if let Some(to) = to {
        cx.with_object(object, |cx| connection::check(cx, object, to));
        format!("the connection from {reference} to {to}")
    } else if reference.kind == "Namespace" && object.group().is_empty() && !object.is_deleted() {
        if let Some(mut diagnosis) = cx.or_unchecked("its pods", scan(source, Some(object.name()), now)) {
            for problem in diagnosis.findings.iter_mut().chain(&mut diagnosis.suspicions).chain(&mut diagnosis.silenced)
            {
                problem.path.insert(0, reference.clone());
            }
            return Diagnosis { object: Some(reference), ..diagnosis };
        }
        reference.to_string()
    } else {
        cx.follow(object);
        cx.with_object(object, |cx| field_conflict::check_history(cx, object.namespace()));
        reference.to_string()
    };
    silence::mark_silenced(&mut cx);
    change::attach_causing_changes(&mut cx, object.namespace());
    cx.finish(Some(reference), &subject)
}

/// Explains why an object does not exist, if a custom resource should have created it and is failing.
pub fn explain_absence(
    source: &dyn Source,
    kind: Kind<'_>,
    namespace: &str,
    name: &str,
    now: Timestamp,
) -> Option<Diagnosis> {
    let (mut cx, reference) = (Investigation::new(source, now, rules::apply), Reference::named(kind, namespace, name));
    producer::find_producer(&mut cx, &reference, true)?;
    let object = json!({"apiVersion": reference.api_version, "kind": kind.kind, "metadata": reference});
    cx.with_object(&object, |cx| {
        missing::report(cx, missing::cause(kind.kind), kind, namespace, name);
        rules::find_root_causes(cx, &object, 0);
    });
    let subject = reference.to_string();
    (cx.findings.len() > 1).then(|| {
        silence::mark_silenced(&mut cx);
        change::attach_causing_changes(&mut cx, namespace);
        cx.finish(Some(reference), &subject)
    })
}
