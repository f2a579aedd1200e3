//! Selectors that match no pod.

use api::selector::Selector;
use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::POD;
use crate::custom_resources::operators;
use crate::evidence::intentional;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::{text, typos};

/// Whether a selector would match the pod or template, but for typos or one surplus label.
pub fn nearly_matches(selector: &Selector, pod: &Value) -> bool {
    let (labels, terms) = (pod.pairs("/metadata/labels"), selector.requirements());
    let failing =
        Vec::from_iter(terms.iter().filter(|term| !term.matches(pod["metadata"]["labels"][&term.key].as_str())));
    let is_typo = |key: &str, wanted: &str| {
        labels.iter().any(|(own, value)| if *own == key { typos::is_near(wanted, value) } else { wanted == *value })
    };
    matches!(failing[..], [term] if terms.len() > 1 || term.values.iter().any(|value| is_typo(&term.key, value)))
}

pub fn describe_closest(pod: &Value) -> String {
    format!("The closest pod, {}, has labels {}", pod.name(), text::labels(pod))
}

pub struct UnmatchedSelector {
    /// Describes a pod that was probably meant.
    pub hint: Option<String>,
}

/// Returns `None` if a pod matches, or if that is unknown.
pub fn unmatched(cx: &mut Investigation<'_>, namespace: &str, selector: &Selector) -> Option<UnmatchedSelector> {
    let (mut has_match, mut hint) = (selector.is_nothing() || selector.is_everything(), None);
    if !has_match {
        cx.list(POD.within(namespace).labels(&selector.to_string()), &mut |_| has_match = true)?;
    }
    if has_match {
        return None;
    }
    cx.list(POD.within(namespace), &mut |pod| {
        if hint.is_none() && nearly_matches(selector, &pod) {
            hint = Some(describe_closest(&pod));
        }
    });
    Some(UnmatchedSelector { hint })
}

/// Checks a NetworkPolicy or PodDisruptionBudget.
pub fn check(cx: &mut Investigation<'_>, object: &Value) {
    let selector = Selector::from_value(object["spec"].get("podSelector").unwrap_or(object.at("/spec/selector")));
    // Skip objects of operators: the status of the custom resource says why it has no pods.
    let is_owned = operators::has_custom_owner(object);
    let Some(selector) = selector.ok().filter(|_| !is_owned) else { return };
    if let Some(UnmatchedSelector { hint }) = unmatched(cx, object.namespace(), &selector)
        && !intentional::is_scaled_to_zero(cx, object.namespace(), &selector)
    {
        let summary = format!("{} {} selects no pods: none matches {selector}", object.text("/kind"), object.name());
        cx.suspect(Certainty::Latent, Cause::NoEffect, &summary)
            .facts(hint)
            .fix("Correct the selector or the pods' labels.")
            .next(Reference::to(object).kubectl("describe"));
    }
}
