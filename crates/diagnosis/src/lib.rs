//! Finds the root cause of a broken Kubernetes object.
//!
//! [`diagnose`] starts at one object and follows owners, selectors and references. This crate is pure: it reads through
//! a [`Source`], and the time is an argument. Every rule observes three invariants:
//!
//! - Current state decides whether something is wrong. Events only explain that state.
//! - A failed read is reported as unchecked. It never counts as a missing or healthy object.
//! - Lists are visited item by item, and only what the diagnosis needs is kept.

mod admission;
mod conditions;
mod connection;
mod container;
mod deletion;
mod destination;
mod disruption;
mod events;
mod fit;
mod ingress;
mod investigation;
mod job;
mod node;
mod object;
mod pending;
mod pod;
mod pod_set;
mod policy;
mod references;
mod report;
mod service;
mod snapshot;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod volume;
mod workload;

use jiff::Timestamp;
use serde_json::Value;

pub use destination::Destination;
use investigation::Investigation;
use object::Object as _;
pub use report::{Cause, Finding, Reference, Report, Unchecked, Verdict};
pub use source::{Kind, Query, Resource, Source};
pub use text::{escape, json_text, shell_word};

/// Explains what is wrong with `object`, which must have its `apiVersion` and `kind`.
pub fn diagnose(source: &dyn Source, object: &Value, now: Timestamp) -> Report {
    let mut cx = Investigation::new(source, now);
    cx.follow(object);
    cx.finish(object, &Reference::to(object).to_string())
}

/// Explains why `pod` cannot connect to a destination. No traffic is sent.
pub fn diagnose_connection(source: &dyn Source, pod: &Value, to: &Destination, now: Timestamp) -> Report {
    let mut cx = Investigation::new(source, now);
    cx.within(pod, &mut |cx| connection::check(cx, pod, to));
    cx.finish(pod, &format!("the connection from {} to {to}", Reference::to(pod)))
}

/// Selects the rule for an object.
fn rule(object: &Value) -> fn(&mut Investigation<'_>, &Value) {
    match (object.group(), object.text("/kind")) {
        _ if object.is_deleted() => deletion::check,
        ("", "Pod") => pod::check,
        ("", "Node") => node::check,
        ("", "Service") => service::check,
        ("", "Endpoints") | ("discovery.k8s.io", "EndpointSlice") => service::check_endpoints,
        ("", "PersistentVolumeClaim") => volume::check_claim,
        ("", "PersistentVolume") => volume::check_volume,
        ("", "Namespace") => |cx, _| cx.note("is active. The objects in it were not examined"),
        ("apps", "Deployment") => workload::check_deployment,
        ("apps", "ReplicaSet" | "StatefulSet" | "DaemonSet") | ("", "ReplicationController") => workload::check,
        ("batch", "Job") => job::check,
        ("batch", "CronJob") => job::check_cron_job,
        ("policy", "PodDisruptionBudget") => disruption::check_budget,
        ("networking.k8s.io", "Ingress") => ingress::check,
        _ => conditions::check,
    }
}
