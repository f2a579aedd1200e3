//! CSIStorageCapacity: the capacity that a StorageClass has in one topology segment.

use k8s_openapi::api::storage::v1::CSIStorageCapacity;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, NOT_NEGATIVE, Path, check_name, immutable, names, resources, selector};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = CSIStorageCapacity;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn validate_create(&self, object: &CSIStorageCapacity, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let class = object.storage_class_name.as_str();
        check_name(class, names::dns_subdomain, &Path::new("storageClassName"), &mut errs);
        validate_amount(object.capacity.as_ref(), "capacity", &mut errs);
        if let Some(topology) = &object.node_topology {
            selector::label_selector(topology, &Path::new("nodeTopology"), &mut errs);
        }
        errs
    }

    fn validate_update(&self, new: &CSIStorageCapacity, old: &CSIStorageCapacity, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        immutable(&new.node_topology, &old.node_topology, &Path::new("nodeTopology"), &mut errs);
        immutable(&new.storage_class_name, &old.storage_class_name, &Path::new("storageClassName"), &mut errs);
        errs
    }

    fn warnings(&self, object: &CSIStorageCapacity) -> Vec<String> {
        let (Some(selector), path) = (&object.node_topology, Path::new("nodeTopology")) else { return Vec::new() };
        let expressions = selector.match_expressions.iter().flatten().enumerate();
        let at = |at| path.child("matchExpressions").index(at).child("key");
        let labels = selector.match_labels.iter().flatten();
        (expressions.filter_map(|(i, requirement)| warnings::old_node_key(&requirement.key, &at(i))))
            .chain(labels.filter_map(|(key, _)| warnings::old_node_label(key, &path.child("matchLabels").child(key))))
            .collect()
    }
}

fn validate_amount(quantity: Option<&Quantity>, field: &str, errs: &mut ErrorList) {
    let negative = |q: &&Quantity| resources::value(&q.0).is_some_and(|amount| amount.is_negative());
    if let Some(quantity) = quantity.filter(negative) {
        errs.push(Error::invalid(&Path::new(field), quantity.0.as_str(), NOT_NEGATIVE));
    }
}
