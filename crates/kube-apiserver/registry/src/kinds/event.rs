//! Event of the core group. Both old and new recorders write it, so the stricter rules apply only to Events that set
//! `eventTime`.

use k8s_openapi::api::core::v1::Event;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, check_name, names, required, text};

const MAX_NOTE_BYTES: usize = 1024;
const MAX_SHORT_FIELD_LENGTH: usize = 128;

pub struct Rules;

impl Strategy for Rules {
    type Object = Event;

    const PREPARE_CHANGES_OBJECT: bool = false;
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
        validate_involved_namespace(namespace, involved, object.event_time.is_some(), &mut errs);
        if object.event_time.is_some() {
            validate_new_style_fields(object, &mut errs);
        }
        errs
    }
}

/// An Event must be in its object's namespace, or in `default` if the object is cluster-scoped. With an `eventTime`, it
/// may be in any namespace if the object is namespaced, and also in `kube-system` if it is not.
pub(super) fn validate_involved_namespace(namespace: &str, involved: &str, is_timed: bool, errs: &mut ErrorList) {
    let fits = match involved {
        "" => namespace == "default" || (is_timed && namespace == "kube-system"),
        involved => is_timed || involved == namespace,
    };
    if !fits {
        errs.push(Error::invalid(&Path::new("involvedObject.namespace"), involved, "does not match event.namespace"));
    }
}

fn validate_new_style_fields(e: &Event, errs: &mut ErrorList) {
    validate_reporting_fields("reportingComponent", text(&e.reporting_component), text(&e.reporting_instance), errs);
    validate_action_and_reason(text(&e.action), text(&e.reason), errs);
    if text(&e.message).len() > MAX_NOTE_BYTES {
        let detail = format!("can have at most {MAX_NOTE_BYTES} characters");
        errs.push(Error::invalid(&Path::new("message"), "", &detail));
    }
}

pub(super) fn validate_reporting_fields(field: &str, controller: &str, instance: &str, errs: &mut ErrorList) {
    let at = Path::new(field);
    required(controller, &at, errs);
    check_name(controller, names::qualified_name, &at, errs);
    required(instance, &Path::new("reportingInstance"), errs);
    validate_short_field(instance, "reportingInstance", errs);
}

pub(super) fn validate_action_and_reason(action: &str, reason: &str, errs: &mut ErrorList) {
    required(action, &Path::new("action"), errs);
    validate_short_field(action, "action", errs);
    required(reason, &Path::new("reason"), errs);
    validate_short_field(reason, "reason", errs);
}

fn validate_short_field(value: &str, field: &str, errs: &mut ErrorList) {
    if value.len() > MAX_SHORT_FIELD_LENGTH {
        let detail = format!("can have at most {MAX_SHORT_FIELD_LENGTH} characters");
        errs.push(Error::invalid(&Path::new(field), "", &detail));
    }
}
