//! References to objects that do not exist.

use serde_json::Value;

use crate::cluster::source::{Kind, Source};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::findings::problem::Problem;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, kubectl};
use crate::syntax::typos;

/// The limit of names that are compared with a missing one.
const MAX_CANDIDATES: usize = 2000;

/// A sentence that suggests a similar name for a missing object, or the same name in another namespace. Fails if the
/// kind cannot be listed.
pub fn suggest_name(
    source: &dyn Source,
    kind: Kind<'_>,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, String> {
    let names = source.names(kind.within(namespace))?;
    Ok(typos::suggest(name, names.iter().take(MAX_CANDIDATES).map(|(_, name)| name.as_str())).or_else(|| {
        // Most users cannot list all namespaces, so that error is not reported.
        let same = source.names(kind.within("").fields(&format!("metadata.name={name}"))).ok()?;
        let places = text::list(same.iter().map(|(namespace, _)| namespace));
        (!same.is_empty()).then(|| format!("{} {name} exists in namespace {places}", kind.kind))
    }))
}

pub fn hint(cx: &mut Investigation<'_>, kind: Kind<'_>, namespace: &str, name: &str) -> Option<String> {
    cx.or_not_examined(&format!("similar names of {}", kind.plural), suggest_name(cx.source, kind, namespace, name))?
}

/// The cause for a missing object of this kind.
pub fn cause(kind: &str) -> Cause {
    match kind {
        "ConfigMap" => Cause::MissingConfigMap,
        "Secret" => Cause::MissingSecret,
        "Service" => Cause::MissingService,
        _ => Cause::MissingReference,
    }
}

pub fn report<'c>(
    cx: &'c mut Investigation<'_>,
    cause: Cause,
    kind: Kind<'_>,
    namespace: &str,
    name: &str,
) -> &'c mut Problem {
    let scope = if namespace.is_empty() { "" } else { " in namespace " };
    let summary = format!("{} {name} does not exist{scope}{namespace}", kind.kind);
    let hint = hint(cx, kind, namespace, name);
    let problem = cx.report(cause, &summary);
    problem.meta.name_hint.clone_from(&hint);
    problem
        .group_by(&summary)
        .blame([Reference::named(kind, namespace, name)])
        .facts(hint)
        .fix(&format!("Create the {}, or correct the reference to it.", kind.kind))
        .next(kubectl("get", kind.plural, namespace))
}

/// Reads an object, and reports it if it is missing.
pub fn require(cx: &mut Investigation<'_>, cause: Cause, kind: Kind<'_>, namespace: &str, name: &str) -> Option<Value> {
    let lookup = cx.get(kind, namespace, name);
    if let Lookup::Missing = lookup {
        report(cx, cause, kind, namespace, name);
    }
    lookup.found()
}
