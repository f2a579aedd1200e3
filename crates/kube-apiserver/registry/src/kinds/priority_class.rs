//! PriorityClass. Its value is immutable, and the highest values are reserved for the system classes.

use k8s_openapi::api::scheduling::v1::PriorityClass;

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, Path, metadata, one_of, text};

const USER_MAX: i32 = 1_000_000_000;
const SYSTEM: [(&str, i32); 2] = [("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];

pub struct Rules;

impl Strategy for Rules {
    type Object = PriorityClass;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut PriorityClass) {
        fill(&mut object.preemption_policy, "PreemptLowerPriority".to_owned());
        fill(&mut object.value, 0);
    }

    fn validate_create(&self, object: &PriorityClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let (name, value) = (text(&object.metadata.name), object.value.unwrap_or(0));
        if name.starts_with("system-") {
            if let Some(why) = system_class_mismatch(name, value, object.global_default == Some(true)) {
                let detail = format!(
                    "priority class names with 'system-' prefix are reserved for system use only. error: {why}"
                );
                errs.push(Error::forbidden(&metadata().child("name"), &detail));
            }
        } else if value > USER_MAX {
            let detail = format!("maximum allowed value of a user defined priority is {USER_MAX}");
            errs.push(Error::forbidden(&Path::new("value"), &detail));
        }
        validate_policy(object, &mut errs);
        errs
    }

    fn validate_update(&self, new: &PriorityClass, old: &PriorityClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if new.value != old.value {
            errs.push(Error::forbidden(&Path::new("value"), "may not be changed in an update."));
        }
        crate::validation::immutable_text(
            &new.preemption_policy,
            &old.preemption_policy,
            &Path::new("preemptionPolicy"),
            &mut errs,
        );
        errs
    }
}

/// Describes how a class differs from the system class of that name.
fn system_class_mismatch(name: &str, value: i32, is_default: bool) -> Option<String> {
    match SYSTEM.iter().find(|(known, _)| *known == name) {
        None => Some(format!("{name} is not a known system priority class")),
        Some((_, fixed)) if *fixed != value => Some(format!("value of {name} PriorityClass must be {fixed}")),
        Some(_) => is_default.then(|| format!("globalDefault of {name} PriorityClass must be false")),
    }
}

fn validate_policy(object: &PriorityClass, errs: &mut ErrorList) {
    let policies = ["PreemptLowerPriority", "Never"];
    one_of(text(&object.preemption_policy), &policies, &Path::new("preemptionPolicy"), errs);
}
