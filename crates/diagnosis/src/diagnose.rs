//! Diagnoses one object or connection.

use jiff::Timestamp;
use serde_json::Value;

use crate::destination::Destination;
use crate::investigation::Investigation;
use crate::report::{Reference, Report};
use crate::source::Source;
use crate::{connection, rules};

/// Explains what is wrong with `object`, which must have its `apiVersion` and `kind`.
pub fn diagnose(source: &dyn Source, object: &Value, now: Timestamp) -> Report {
    let mut cx = Investigation::new(source, now, rules::apply);
    cx.follow(object);
    cx.finish(object, &Reference::to(object).to_string())
}

/// Explains why `pod` cannot connect to a destination. No traffic is sent.
pub fn diagnose_connection(source: &dyn Source, pod: &Value, to: &Destination, now: Timestamp) -> Report {
    let mut cx = Investigation::new(source, now, rules::apply);
    cx.within(pod, &mut |cx| connection::check(cx, pod, to));
    cx.finish(pod, &format!("the connection from {} to {to}", Reference::to(pod)))
}
