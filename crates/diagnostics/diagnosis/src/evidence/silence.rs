//! The annotation that silences causes of an object, and of the objects that it owns.

use std::collections::BTreeMap;

use crate::cluster::object::{SILENCE_ANNOTATION, silenced_causes};
use crate::custom_resources::links::Link;
use crate::evidence::investigation::Investigation;
use crate::evidence::related;

/// The longest chain of owners, such as from a pod through its ReplicaSet and Deployment to a custom resource.
const MAX_OWNERS: usize = 4;

/// Marks the problems whose cause is named by the annotation of their object or of one of its owners.
pub fn mark_silenced(cx: &mut Investigation<'_>) {
    let mut inherited = BTreeMap::new();
    for index in 0..cx.findings.len() {
        let owner = cx.findings[index].meta.owner.clone();
        let inherited = inherited.entry(owner.clone()).or_insert_with(|| inherited_causes(cx, owner));
        let problem = &mut cx.findings[index];
        let (cause, all) = (format!("{:?}", problem.cause), format!("{} {inherited}", problem.meta.silenced_causes));
        problem.meta.is_silenced = all.split([',', ' ', '\n']).any(|name| name.eq_ignore_ascii_case(&cause));
        if !problem.meta.is_silenced && !all.trim().is_empty() {
            problem.fact(format!("The annotation {SILENCE_ANNOTATION} has {:?}, but not {cause}", all.trim()));
        }
    }
}

fn inherited_causes(cx: &mut Investigation<'_>, mut link: Option<Link>) -> String {
    let mut all = String::new();
    for _ in 0..MAX_OWNERS {
        let Some(owner) = link.and_then(|it| related::find(cx, &it, it.group.as_deref()?)) else { break };
        all += &format!(" {}", silenced_causes(&owner));
        link = Link::to_owner(&owner);
    }
    all
}
