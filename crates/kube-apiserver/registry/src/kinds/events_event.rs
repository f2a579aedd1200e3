//! Event of `events.k8s.io`: the same object as the core group's, under other field names and stricter rules.

use k8s_openapi::api::events::v1::Event;
use serde_json::Value;

use super::event;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, immutable, json, text};

pub struct Rules;

impl Strategy for Rules {
    type Object = Event;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn validate_create(&self, object: &Event, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate_core_rules(object, ctx, &mut errs);
        if object.event_time.is_none() {
            errs.push(Error::required(&Path::new("eventTime"), ""));
        }

        if !matches!(text(&object.type_), "Normal" | "Warning") {
            errs.push(Error::invalid(&Path::new("type"), "", &format!("has invalid value: {}", text(&object.type_))));
        }
        validate_series(object, &mut errs);
        forbid_deprecated_fields(object, &mut errs);
        errs
    }

    /// Only the series may change. Errors use the field paths of the core group.
    fn validate_update(&self, new: &Event, old: &Event, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate_core_rules(new, ctx, &mut errs);
        validate_series(new, &mut errs);
        let [now, was] = [new, old].map(|e| e.regarding.clone().unwrap_or_default());
        immutable(&now, &was, &Path::new("involvedObject"), &mut errs);
        let [now, was] = [new, old].map(|e| e.deprecated_source.clone().unwrap_or_default());
        immutable(&now, &was, &Path::new("source"), &mut errs);
        immutable(&new.related, &old.related, &Path::new("related"), &mut errs);
        for ((field, now), (_, was)) in immutable_fields(new).iter().zip(&immutable_fields(old)) {
            immutable(now, was, &Path::new(field), &mut errs);
        }
        errs
    }
}

/// Applies the rules that the core group has too.
fn validate_core_rules(object: &Event, ctx: &Context, errs: &mut ErrorList) {
    let namespace = text(&object.metadata.namespace);
    let namespace = if namespace.is_empty() { ctx.namespace.as_str() } else { namespace };
    let involved = object.regarding.as_ref().map_or("", |r| text(&r.namespace));
    event::validate_involved_namespace(namespace, involved, object.event_time.is_some(), errs);
    if object.event_time.is_some() {
        event::validate_reporting_fields(
            "reportingController",
            text(&object.reporting_controller),
            text(&object.reporting_instance),
            errs,
        );
        event::validate_action_and_reason(text(&object.action), text(&object.reason), errs);
    }
}

fn validate_series(object: &Event, errs: &mut ErrorList) {
    if let Some(series) = &object.series
        && series.count < 2
    {
        errs.push(Error::invalid(&Path::new("series.count"), "", "should be at least 2"));
    }
}

/// The deprecated fields can be set only through the core group.
fn forbid_deprecated_fields(e: &Event, errs: &mut ErrorList) {
    let set = [
        (e.deprecated_first_timestamp.is_some(), "firstTimestamp"),
        (e.deprecated_last_timestamp.is_some(), "lastTimestamp"),
        (e.deprecated_count.unwrap_or(0) != 0, "count"),
        (e.deprecated_source.as_ref().is_some_and(|source| *source != Default::default()), "source"),
    ];
    for (_, field) in set.iter().filter(|(set, _)| *set) {
        errs.push(Error::invalid(&Path::new(field), "", "needs to be unset"));
    }
}

/// Returns the immutable fields, treating absent and empty as equal.
fn immutable_fields(e: &Event) -> [(&'static str, Value); 10] {
    [
        ("count", e.deprecated_count.unwrap_or(0).into()),
        ("firstTimestamp", json(&e.deprecated_first_timestamp)),
        ("lastTimestamp", json(&e.deprecated_last_timestamp)),
        ("eventTime", json(&e.event_time)),
        ("reason", text(&e.reason).into()),
        ("message", text(&e.note).into()),
        ("type", text(&e.type_).into()),
        ("action", text(&e.action).into()),
        ("reportingController", text(&e.reporting_controller).into()),
        ("reportingInstance", text(&e.reporting_instance).into()),
    ]
}
