//! Follows a logged error to the object that it is about: a failing custom resource, or the program's configuration.

use crate::checks::containers::container;
use crate::cluster::object::Object as _;
use crate::cluster::source::SECRET;
use crate::custom_resources::links::Link;
use crate::custom_resources::{operators, status};
use crate::evidence::investigation::Investigation;
use crate::evidence::managed_by::{self, Manager};
use crate::evidence::program::{self, Program};
use crate::evidence::related;
use crate::findings::report::Reference;
use crate::syntax::address::{mentions, words};
use crate::syntax::text;

const NOT_FOUND_PHRASES: [&str; 4] = ["not exist", "not found", "no such", "unknown"];
const MIN_NOUN_BYTES: usize = 4;

/// For example, `database "orders" does not exist` leads to Database `orders`, and `unknown topic a` to KafkaTopic `a`.
pub fn check_resources(cx: &mut Investigation<'_>, program: &Program<'_>) {
    for line in program.errors.iter().map(|line| line.to_lowercase()) {
        if !NOT_FOUND_PHRASES.iter().any(|it| line.contains(it)) {
            continue;
        }
        let nouns = Vec::from_iter(words(&line).filter(|word| word.len() >= MIN_NOUN_BYTES));
        let kinds = related::custom_kinds(cx, &|it| {
            it.namespaced && nouns.iter().any(|noun| it.kind.to_lowercase().ends_with(noun))
        });
        let mut failing = Vec::new();
        related::visit_catalog_entries(cx, &kinds, program.pod.namespace(), &mut |entry| {
            failing.extend(entry.failing_object().filter(|it| {
                [it.name(), it.text("/spec/name")].iter().any(|name| mentions(&line, name))
                    && !status::failures(it).is_empty()
            }));
        });
        cx.follow_all(&failing);
    }
}

/// Names the source of a configuration that makes the program exit.
pub fn check_configuration(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let Some(index) = program.symptom.filter(|index| cx.findings[*index].fix == container::EXIT_FIX) else { return };
    if !program.errors.first().is_some_and(|line| line.to_lowercase().contains("config")) {
        return;
    }
    if let Some((_, Manager::Operator(owner))) = managed_by::find(cx, &Reference::to(program.pod)) {
        // The pod mounts a copy that the operator generates, so the fix belongs in the Secret that the operator reads.
        if let Some(secret) = config_secret(cx, &owner) {
            let fix =
                format!("Correct the configuration in Secret {}, which the operator reads for {owner}.", secret.name);
            cx.findings[index].fix(&fix).blame([secret]).meta.fix_names_location = true;
        }
        return;
    }
    let volumes = program.spec.items("/volumeMounts").map(|mount| program::volume(program.pod, mount));
    let maps = Vec::from_iter(volumes.filter_map(|volume| volume.at("/configMap/name").as_str()));
    if !maps.is_empty() {
        let fix = format!(
            "Correct the configuration that the error names. The container mounts ConfigMap {}.",
            text::list(maps)
        );
        cx.findings[index].fix(&fix);
    }
}

fn config_secret(cx: &mut Investigation<'_>, owner: &Reference) -> Option<Reference> {
    let (group, _) = owner.api_version.split_once('/')?;
    let [_, pointer, default] = operators::rows_with("config", group, &owner.kind).next()?;
    let Reference { kind, namespace, name, .. } = owner.clone();
    let object =
        related::find(cx, &Link { group: Some(group.to_owned()), kind, namespace, name, ..Link::default() }, group)?;
    let name = object.at(pointer).as_str().map_or_else(|| default.replace('*', &owner.name), str::to_owned);
    cx.get(SECRET, &owner.namespace, &name).found().as_ref().map(Reference::to)
}
