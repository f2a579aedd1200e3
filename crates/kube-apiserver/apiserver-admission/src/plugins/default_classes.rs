//! DefaultStorageClass and DefaultIngressClass: a PVC or Ingress that names no class gets the one that is annotated as
//! the default.

use std::cmp::Reverse;

use api::{ApiError, meta};
use serde_json::Value;

use crate::config::PluginName;
use crate::operation::Operation;
use crate::plugin::Attributes;

/// The settings of one of the two plugins.
struct DefaultClassRule {
    plugin: PluginName,
    group: &'static str,
    plural: &'static str,
    /// The storage path of the classes.
    classes: &'static str,
    /// The annotations that make a class the default if they are `true`.
    default_annotations: &'static [&'static str],
    /// The field of the object's spec that names the class.
    field: &'static str,
    /// The annotation in which older clients name the class.
    annotation: &'static str,
}

const RULES: [DefaultClassRule; 2] = [
    DefaultClassRule {
        plugin: PluginName::DefaultStorageClass,
        group: "",
        plural: "persistentvolumeclaims",
        classes: "storageclasses",
        default_annotations: &api::volumes::DEFAULT_MARKS,
        field: "storageClassName",
        annotation: "volume.beta.kubernetes.io/storage-class",
    },
    DefaultClassRule {
        plugin: PluginName::DefaultIngressClass,
        group: "networking.k8s.io",
        plural: "ingresses",
        classes: "ingressclasses",
        default_annotations: &["ingressclass.kubernetes.io/is-default-class"],
        field: "ingressClassName",
        annotation: "kubernetes.io/ingress.class",
    },
];

pub async fn admit(a: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
    let here = |rule: &&DefaultClassRule| a.kind.is(rule.group, rule.plural) && a.is_on(rule.plugin);
    let Some(rule) = RULES.iter().find(here).filter(|_| a.operation == Operation::Create && a.subresource.is_empty())
    else {
        return Ok(());
    };
    if names_class(rule, object) {
        return Ok(());
    }
    let classes = a.listers.cached(rule.classes);
    a.listers.caches().wait_for_own_writes(classes).await?;
    let classes: Vec<Value> = classes.all().into_iter().map(|class| class.value()).collect();
    if let (Some(class), Some(spec)) = (default_class_name(rule, &classes), object["spec"].as_object_mut()) {
        spec.insert(rule.field.to_owned(), class.into());
    }
    Ok(())
}

/// An empty name counts too: it explicitly requests no class.
fn names_class(rule: &DefaultClassRule, object: &Value) -> bool {
    !object["spec"][rule.field].is_null() || meta::annotation(object, rule.annotation).is_some()
}

/// If there are several defaults, the newest wins, and then the first by name.
fn default_class_name<'a>(rule: &DefaultClassRule, classes: &'a [Value]) -> Option<&'a str> {
    let marked =
        |class: &&Value| rule.default_annotations.iter().any(|mark| meta::annotation(class, mark) == Some("true"));
    let first = |class: &&Value| (Reverse(meta::creation_timestamp(class)), meta::name(class).to_owned());
    classes.iter().filter(marked).min_by_key(first).map(meta::name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(name: &str, day: u32, mark: &str, value: &str) -> Value {
        let created = format!("2026-01-{day:02}T00:00:00Z");
        json!({"metadata": {"name": name, "creationTimestamp": created, "annotations": {mark: value}}})
    }

    #[test]
    fn the_newest_default_counts() {
        let [storage, ingress] = &RULES;
        let check = |rule: &DefaultClassRule, classes: &[Value], expected: Option<&str>| {
            assert_eq!(default_class_name(rule, classes), expected, "{classes:?}");
        };
        let [mark, beta] = [storage.default_annotations[0], storage.default_annotations[1]];
        check(storage, &[], None);
        check(storage, &[class("a", 1, mark, "false"), class("b", 1, ingress.default_annotations[0], "true")], None);
        check(storage, &[class("a", 1, mark, "true"), class("b", 2, beta, "true"), class("c", 3, mark, "")], Some("b"));
        check(storage, &[class("b", 1, mark, "true"), class("a", 1, mark, "true")], Some("a"));
    }

    #[test]
    fn an_explicit_class_is_kept() {
        let [storage, ingress] = &RULES;
        let check = |rule: &DefaultClassRule, object: Value, expected: bool| {
            assert_eq!(names_class(rule, &object), expected, "{object}");
        };
        check(storage, json!({"spec": {}}), false);
        check(storage, json!({"spec": {"storageClassName": ""}}), true);
        check(storage, json!({"metadata": {"annotations": {storage.annotation: "slow"}}, "spec": {}}), true);
        check(ingress, json!({"spec": {"ingressClassName": "web"}}), true);
        check(ingress, json!({"metadata": {"annotations": {ingress.annotation: "web"}}, "spec": {}}), true);
    }
}
