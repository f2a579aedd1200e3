//! ClusterTrustBundle: a set of CA certificates, optionally linked to a signer.

use std::collections::BTreeMap;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;

use crate::strategy::{Context, Strategy};
use crate::validation::certificate::{bundle_name, parse};
use crate::validation::{Error, ErrorList, immutable_text, metadata, push_invalid, signer, spec, text};

const MAX_BYTES: usize = 1 << 20;

pub(super) struct Rules;

impl Strategy for Rules {
    type Object = ClusterTrustBundle;

    const ALLOW_UNCONDITIONAL_UPDATE: bool = false;

    fn default(&self, object: &mut ClusterTrustBundle) {
        object.spec.signer_name.take_if(|name| name.is_empty());
    }

    fn validate_create(&self, object: &ClusterTrustBundle, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let signer_name = text(&object.spec.signer_name);
        let (prefix, name) = (text(&object.metadata.generate_name), text(&object.metadata.name));
        for (field, value, is_prefix) in [("generateName", prefix, true), ("name", name, false)] {
            if !value.is_empty() {
                push_invalid(bundle_name(signer_name, value, is_prefix), value, &metadata().child(field), &mut errs);
            }
        }
        if !signer_name.is_empty() {
            signer::name(signer_name, &spec().child("signerName"), &mut errs);
        }
        validate_trust_anchors(&object.spec.trust_bundle, &mut errs);
        errs
    }

    fn validate_update(&self, new: &ClusterTrustBundle, old: &ClusterTrustBundle, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if new.spec.trust_bundle != old.spec.trust_bundle {
            validate_trust_anchors(&new.spec.trust_bundle, &mut errs);
        }
        immutable_text(&new.spec.signer_name, &old.spec.signer_name, &spec().child("signerName"), &mut errs);
        errs
    }
}

fn validate_trust_anchors(pem: &str, errs: &mut ErrorList) {
    let path = spec().child("trustBundle");
    if pem.len() > MAX_BYTES {
        return errs.push(Error::too_long(&path, MAX_BYTES));
    }
    let blocks = pki::pem::blocks(pem);
    let mut problems = Vec::new();
    let mut indices = BTreeMap::<&[u8], Vec<String>>::new();
    for (index, block) in blocks.iter().enumerate() {
        problems.extend(anchor_error(block).map(|problem| format!("entry {index} {problem}")));
        indices.entry(&block.der).or_default().push(index.to_string());
    }
    if blocks.is_empty() {
        problems.push("at least one trust anchor must be provided".to_owned());
    } else if problems.is_empty() {
        let repeated = indices.values().filter(|indices| indices.len() > 1);
        problems.extend(repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))));
    }
    push_invalid(problems, "<value omitted>", &path, errs);
}

fn anchor_error(block: &pki::pem::Block<'_>) -> Option<String> {
    if block.label != "CERTIFICATE" {
        return Some(format!("has bad block type: {}", api::field::shortened(block.label)));
    }
    let problem = match parse(&block.der) {
        _ if block.has_headers => "has PEM block headers",
        None => "does not parse as X.509",
        Some(certificate) if !certificate.is_ca() => "does not have the CA bit set",
        Some(_) => return None,
    };
    Some(problem.to_owned())
}
