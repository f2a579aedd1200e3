//! Event of the core group. Both old and new recorders write it, so the stricter rules apply only to Events that set
//! `eventTime`.

use k8s_openapi::api::core::v1::Event;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, check_name, names, required, text};

const NOTE_BYTES: usize = 1024;
const SHORT_CHARACTERS: usize = 128;

pub struct Rules;

impl Strategy for Rules {
    type Object = Event;

    const PREPARES: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    /// Upstream serializes these fields even if they are empty.
    fn default(&self, object: &mut Event) {
        object.source.get_or_insert_default();
        object.reporting_component.get_or_insert_default();
        object.reporting_instance.get_or_insert_default();
    }

    fn validate_create(&self, object: &Event, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let namespace = text(&object.metadata.namespace);
        let namespace = if namespace.is_empty() { ctx.namespace.as_str() } else { namespace };
        let involved = text(&object.involved_object.namespace);
        involved_namespace(namespace, involved, object.event_time.is_some(), &mut errs);
        if object.event_time.is_some() {
            new_style_fields(object, &mut errs);
        }
        errs
    }
}

/// An Event must be in its object's namespace, or in `default` if the object is cluster-scoped. With an `eventTime`, it
/// may be in any namespace if the object is namespaced, and also in `kube-system` if it is not.
pub(super) fn involved_namespace(namespace: &str, involved: &str, is_timed: bool, errs: &mut ErrorList) {
    let fits = match involved {
        "" => namespace == "default" || (is_timed && namespace == "kube-system"),
        involved => is_timed || involved == namespace,
    };
    if !fits {
        errs.push(Error::invalid(&Path::new("involvedObject.namespace"), involved, "does not match event.namespace"));
    }
}

fn new_style_fields(e: &Event, errs: &mut ErrorList) {
    recorder("reportingComponent", text(&e.reporting_component), text(&e.reporting_instance), errs);
    action_and_reason(text(&e.action), text(&e.reason), errs);
    if text(&e.message).len() > NOTE_BYTES {
        let detail = format!("can have at most {NOTE_BYTES} characters");
        errs.push(Error::invalid(&Path::new("message"), "", &detail));
    }
}

pub(super) fn recorder(field: &str, controller: &str, instance: &str, errs: &mut ErrorList) {
    let at = Path::new(field);
    required(controller, &at, errs);
    check_name(controller, names::qualified_name, &at, errs);
    required(instance, &Path::new("reportingInstance"), errs);
    max_short_length(instance, "reportingInstance", errs);
}

pub(super) fn action_and_reason(action: &str, reason: &str, errs: &mut ErrorList) {
    required(action, &Path::new("action"), errs);
    max_short_length(action, "action", errs);
    required(reason, &Path::new("reason"), errs);
    max_short_length(reason, "reason", errs);
}

fn max_short_length(value: &str, field: &str, errs: &mut ErrorList) {
    if value.len() > SHORT_CHARACTERS {
        let detail = format!("can have at most {SHORT_CHARACTERS} characters");
        errs.push(Error::invalid(&Path::new(field), "", &detail));
    }
}
