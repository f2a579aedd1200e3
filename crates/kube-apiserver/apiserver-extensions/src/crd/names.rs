//! Accepts or rejects the names of a CRD. Each name can be used only once in a group.

use std::collections::BTreeSet;
use std::slice::from_ref;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceDefinitionNames as Names, CustomResourceDefinitionStatus,
};
use apiserver_rest::write::crd::set_condition;
use jiff::Timestamp;
use registry::kinds::custom_resource_definition::placeholder_ca_bundle;

pub const ESTABLISHED: &str = "Established";
pub const NAMES_ACCEPTED: &str = "NamesAccepted";
const APPROVAL_CONDITION: &str = "KubernetesAPIApprovalPolicyConformant";
pub const APPROVED: &str = "api-approved.kubernetes.io";

pub type Status = CustomResourceDefinitionStatus;

pub fn is_condition_true(status: Option<&Status>, kind: &str) -> bool {
    let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Returns the status that the CRD should have, or `None` if it has it already.
pub fn plan(definition: &CustomResourceDefinition, all: &[CustomResourceDefinition], now: Timestamp) -> Option<Status> {
    let before = definition.status.clone().unwrap_or_default();
    let wanted = &definition.spec.names;
    let others: Vec<&Names> = all
        .iter()
        .filter(|other| other.spec.group == definition.spec.group && other.metadata.name != definition.metadata.name)
        .filter_map(|other| other.status.as_ref()?.accepted_names.as_ref())
        .collect();
    let (names, conflict) = accept_names(wanted, before.accepted_names.clone().unwrap_or_default(), &others);
    let mut after = Status { accepted_names: Some(names), ..before.clone() };
    let conditions = after.conditions.get_or_insert_default();
    let accepted = match conflict.clone() {
        None => ("True", "NoConflicts", "no conflicts found".to_owned()),
        Some((reason, message)) => ("False", reason, message),
    };
    set_condition(conditions, NAMES_ACCEPTED, accepted, now);
    // An established CRD stays established.
    if !is_condition_true(Some(&before), ESTABLISHED) {
        let established = match conflict {
            None if placeholder_ca_bundle(definition).is_some() => {
                ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid")
            }
            None => ("True", "InitialNamesAccepted", "the initial names have been accepted"),
            Some(_) => ("False", "NotAccepted", "not all names are accepted"),
        };
        set_condition(conditions, ESTABLISHED, (established.0, established.1, established.2.to_owned()), now);
    }
    if let Some(approval) = approval_condition(definition) {
        set_condition(conditions, APPROVAL_CONDITION, approval, now);
    }
    (after != before).then_some(after)
}

/// Returns the accepted names `had`, updated with the `wanted` ones that are free, and the reason and message of
/// the last conflict.
fn accept_names(wanted: &Names, mut had: Names, others: &[&Names]) -> (Names, Option<(&'static str, String)>) {
    let resources = others
        .iter()
        .flat_map(|names| [&names.plural].into_iter().chain(&names.singular).chain(names.short_names.iter().flatten()));
    let kinds = others.iter().flat_map(|names| [&names.kind].into_iter().chain(&names.list_kind));
    let (resources, kinds): (Vec<_>, Vec<_>) = (resources.collect(), kinds.collect());
    let mut conflict = None;
    let mut is_free = |reason: &'static str, known: &[&String], names: &[String]| {
        let asked: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let used: BTreeSet<&str> = known.iter().map(|name| name.as_str()).filter(|name| asked.contains(name)).collect();
        let taken = names.iter().filter(|name| !name.is_empty() && used.contains(name.as_str()));
        match &taken.map(|name| format!("{name:?} is already in use")).collect::<Vec<_>>()[..] {
            [] => return true,
            [one] => conflict = Some((reason, one.clone())),
            many => conflict = Some((reason, format!("[{}]", many.join(", ")))),
        }
        false
    };
    if is_free("PluralConflict", &resources, from_ref(&wanted.plural)) {
        had.plural.clone_from(&wanted.plural);
    }
    if is_free("SingularConflict", &resources, wanted.singular.as_slice()) {
        had.singular.clone_from(&wanted.singular);
    }
    if is_free("ShortNamesConflict", &resources, wanted.short_names.as_deref().unwrap_or_default()) {
        had.short_names.clone_from(&wanted.short_names);
    }
    if is_free("KindConflict", &kinds, from_ref(&wanted.kind)) {
        had.kind.clone_from(&wanted.kind);
    }
    if is_free("ListKindConflict", &kinds, wanted.list_kind.as_slice()) {
        had.list_kind.clone_from(&wanted.list_kind);
    }
    had.categories.clone_from(&wanted.categories);
    (had, conflict)
}

fn approval_condition(definition: &CustomResourceDefinition) -> Option<(&'static str, &'static str, String)> {
    let group = &definition.spec.group;
    let protected = ["k8s.io", "kubernetes.io"].iter().any(|d| group == d || group.ends_with(&format!(".{d}")));
    let given = definition.metadata.annotations.as_ref().and_then(|a| a.get(APPROVED)).filter(|_| protected)?;
    Some(match given.contains("://") && !given.starts_with("unapproved") {
        true => ("True", "ApprovedAnnotation", format!("approved in {given}")),
        false => ("False", "UnapprovedAnnotation", format!("not approved: {given:?}")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn definition(uid: &str, plural: &str, kind: &str) -> CustomResourceDefinition {
        let object = json!({
            "metadata": {"name": format!("{plural}.example.com"), "uid": uid},
            "spec": {"group": "example.com", "scope": "Cluster", "versions": [],
                "names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List")}},
        });
        serde_json::from_value(object).expect("a definition")
    }

    #[test]
    fn the_first_crd_gets_a_contested_name() {
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        let mut first = definition("1", "foos", "Foo");
        let status = plan(&first, from_ref(&first), now).expect("a new status");
        assert!(is_condition_true(Some(&status), ESTABLISHED) && is_condition_true(Some(&status), NAMES_ACCEPTED));
        assert_eq!(status.accepted_names.as_ref().map(|n| n.plural.as_str()), Some("foos"));
        first.status = Some(status);
        assert_eq!(plan(&first, from_ref(&first), now), None, "nothing is left to do");

        let second = definition("2", "others", "Foo");
        let all = [first, second.clone()];
        let status = plan(&second, &all, now).expect("a new status");
        assert!(!is_condition_true(Some(&status), ESTABLISHED));
        let reasons: Vec<_> = status.conditions.iter().flatten().map(|c| c.reason.as_deref().unwrap_or("")).collect();
        assert_eq!(reasons, ["ListKindConflict", "NotAccepted"]);
        assert_eq!(status.accepted_names, Some(Names { plural: "others".to_owned(), ..Names::default() }));
    }

    #[test]
    fn a_link_in_a_reason_is_no_approval() {
        let mut of = definition("1", "foos", "Foo");
        of.spec.group = "a.k8s.io".to_owned();
        of.metadata.annotations = Some([(APPROVED.to_owned(), "unapproved, see https://a".to_owned())].into());
        assert_eq!(approval_condition(&of).map(|(status, ..)| status), Some("False"));
    }

    #[test]
    fn a_conflict_is_found_among_many_short_names() {
        let names = |range: std::ops::Range<usize>| Names {
            short_names: Some(range.map(|n| format!("s{n}")).collect()),
            ..Names::default()
        };
        let (_, conflict) = accept_names(&names(0..80_001), Names::default(), &[&names(80_000..160_000)]);
        assert_eq!(conflict, Some(("ShortNamesConflict", r#""s80000" is already in use"#.to_owned())));
    }
}
