//! The definitions of the served beta versions. They equal those of v1, so they are copied rather than compiled.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use crate::node::{Definition, Gvk, Node, Shape};

type Definitions = BTreeMap<Arc<str>, Arc<Definition>>;

/// The package of each group, its beta version, and how the names of that version's types begin.
const BETAS: [(&str, &str, &[&str]); 3] = [
    ("io.k8s.api.certificates", "v1beta1", &["ClusterTrustBundle", "PodCertificateRequest"]),
    ("io.k8s.api.resource", "v1beta2", &[""]),
    ("io.k8s.api.storagemigration", "v1beta1", &[""]),
];

/// A kind, the definition of its spec, and the fields of that which only the beta version has.
const BETA_ONLY_FIELDS: (&str, &str, [&str; 2]) = (
    "io.k8s.api.certificates.v1.PodCertificateRequest",
    "io.k8s.api.certificates.v1.PodCertificateRequestSpec",
    ["pkixPublicKey", "proofOfPossession"],
);

/// Adds a beta copy of each v1 definition that has one.
pub(super) fn add(mut stable: Definitions) -> Definitions {
    let mut copies = Definitions::new();
    for definition in stable.values() {
        beta_copy(definition, &mut copies);
    }
    remove_beta_only_fields(&mut stable);
    stable.into_iter().chain(copies).collect()
}

fn remove_beta_only_fields(stable: &mut Definitions) {
    let (kind, spec, removed) = BETA_ONLY_FIELDS;
    for name in [spec, kind] {
        let mut node = stable[name].node().clone();
        if let Shape::Object(object) = &mut node.shape {
            object.fields.retain(|field| !removed.contains(&&*field.name));
            for field in object.fields.iter_mut().filter(|field| &*field.name == "spec") {
                field.node.shape = Shape::Ref(stable[spec].clone());
            }
        }
        let edited = Definition { name: name.into(), gvks: stable[name].gvks.clone(), node: OnceLock::from(node) };
        stable.insert(name.into(), Arc::new(edited));
    }
}

/// Returns `None` for a definition without a beta version, which both versions share.
fn beta_copy(stable: &Definition, copies: &mut Definitions) -> Option<Arc<Definition>> {
    let (package, short_name) = stable.name.split_once(".v1.")?;
    let is_listed = |prefixes: &[&str]| prefixes.iter().any(|prefix| short_name.starts_with(prefix));
    let (_, version, _) = BETAS.iter().find(|(name, _, prefixes)| *name == package && is_listed(prefixes))?;
    let name: Arc<str> = format!("{package}.{version}.{short_name}").into();
    if !copies.contains_key(&name) {
        let mut node = stable.node().clone();
        redirect(&mut node, copies);
        let gvks = stable.gvks.iter().map(|gvk| Gvk::new(&gvk.group, version, &gvk.kind)).collect();
        copies.insert(name.clone(), Arc::new(Definition { name: name.clone(), gvks, node: OnceLock::from(node) }));
    }
    copies.get(&name).cloned()
}

/// Points references to v1 definitions at their copies.
fn redirect(node: &mut Node, copies: &mut Definitions) {
    match &mut node.shape {
        Shape::Ref(definition) => {
            if let Some(beta) = beta_copy(definition, copies) {
                *definition = beta;
            }
        }
        Shape::List(element) | Shape::Map(element) => redirect(element, copies),
        Shape::Object(object) => object.fields.iter_mut().for_each(|field| redirect(&mut field.node, copies)),
        Shape::Any | Shape::Scalar(_) => {}
    }
}
