//! StorageClass. Its provisioner and parameters are immutable.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::StorageClass;

use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, immutable, items, maybe_one_of, names, required_name, selector, supported, text,
};

pub struct Rules;

impl Strategy for Rules {
    type Object = StorageClass;

    const PREPARE_CHANGES_OBJECT: bool = false;

    fn default(&self, object: &mut StorageClass) {
        fill(&mut object.reclaim_policy, "Delete".to_owned());
        fill(&mut object.volume_binding_mode, "Immediate".to_owned());
    }

    fn validate_create(&self, object: &StorageClass, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        required_name(&object.provisioner.to_lowercase(), names::qualified_name, &Path::new("provisioner"), &mut errs);
        super::volume_attributes_class::validate_parameters(&object.parameters, &Path::new("parameters"), &mut errs);
        maybe_one_of(text(&object.reclaim_policy), &["Delete", "Retain"], &Path::new("reclaimPolicy"), &mut errs);
        let modes = ["Immediate", "WaitForFirstConsumer"];
        supported(text(&object.volume_binding_mode), &modes, &Path::new("volumeBindingMode"), &mut errs);
        validate_topologies(object, &mut errs);
        errs
    }

    fn warnings(&self, object: &StorageClass) -> Vec<String> {
        let mut found = Vec::new();
        for (path, term) in items(&object.allowed_topologies, &Path::new("allowedTopologies")) {
            for (path, requirement) in items(&term.match_label_expressions, &path.child("matchLabelExpressions")) {
                found.extend(crate::warnings::old_node_label(&requirement.key, &path.child("key")));
            }
        }
        found
    }

    fn validate_update(&self, new: &StorageClass, old: &StorageClass, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        if new.parameters.clone().unwrap_or_default() != old.parameters.clone().unwrap_or_default() {
            errs.push(Error::forbidden(&Path::new("parameters"), "updates to parameters are forbidden."));
        }
        if new.provisioner != old.provisioner {
            errs.push(Error::forbidden(&Path::new("provisioner"), "updates to provisioner are forbidden."));
        }
        if new.reclaim_policy != old.reclaim_policy {
            errs.push(Error::forbidden(&Path::new("reclaimPolicy"), "updates to reclaimPolicy are forbidden."));
        }
        let path = Path::new("volumeBindingMode");
        immutable(&new.volume_binding_mode, &old.volume_binding_mode, &path, &mut errs);
        errs
    }
}

fn validate_topologies(object: &StorageClass, errs: &mut ErrorList) {
    // Upstream rejects an empty term as a duplicate.
    let mut seen = BTreeSet::from([BTreeSet::new()]);
    for (path, term) in items(&object.allowed_topologies, &Path::new("allowedTopologies")) {
        selector::topology_term(term, &path, errs);
        let labels = term.match_label_expressions.iter().flatten().map(|r| (&r.key, BTreeSet::from_iter(&r.values)));
        if !seen.insert(BTreeSet::from_iter(labels)) {
            errs.push(Error::duplicate(&path.child("matchLabelExpressions"), ""));
        }
    }
}
