//! Event of the core group. Both old and new recorders write it, so the stricter rules apply only to Events that set
//! `eventTime`.

use k8s_openapi::api::core::v1::Event;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, each, names, required, text};

const NOTE_BYTES: usize = 1024;
const SHORT_CHARACTERS: usize = 128;

pub struct Rules;

impl Strategy for Rules {
    type Object = Event;

    const PREPARES: bool = false;

    /// Upstream always writes these two out, null and empty.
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
        agree(namespace, involved, object.event_time.is_some(), &mut errs);
        if object.event_time.is_some() {
            recorded(object, &mut errs);
        }
        errs
    }

    fn validate_update(&self, new: &Event, _old: &Event, ctx: &Context) -> ErrorList {
        Strategy::validate_create(self, new, ctx)
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }
}

/// An Event must be in its object's namespace, or in `default` if the object is cluster-scoped. With an `eventTime`, it
/// may be in any namespace if the object is namespaced, and also in `kube-system` if it is not.
pub(super) fn agree(namespace: &str, involved: &str, is_timed: bool, errs: &mut ErrorList) {
    let fits = match involved {
        "" => namespace == "default" || (is_timed && namespace == "kube-system"),
        involved => is_timed || involved == namespace,
    };
    if !fits {
        errs.push(Error::invalid(&Path::new("involvedObject.namespace"), involved, "does not match event.namespace"));
    }
}

fn recorded(e: &Event, errs: &mut ErrorList) {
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
    each(names::qualified_name(controller), controller, &at, errs);
    required(instance, &Path::new("reportingInstance"), errs);
    at_most(instance, "reportingInstance", errs);
}

pub(super) fn action_and_reason(action: &str, reason: &str, errs: &mut ErrorList) {
    required(action, &Path::new("action"), errs);
    at_most(action, "action", errs);
    required(reason, &Path::new("reason"), errs);
    at_most(reason, "reason", errs);
}

fn at_most(value: &str, field: &str, errs: &mut ErrorList) {
    if value.len() > SHORT_CHARACTERS {
        let detail = format!("can have at most {SHORT_CHARACTERS} characters");
        errs.push(Error::invalid(&Path::new(field), "", &detail));
    }
}
