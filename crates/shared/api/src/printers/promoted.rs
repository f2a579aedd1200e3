//! The columns of the kinds that became stable in 1.37.

use serde_json::Value;

use super::{NONE, age, age_cell, age_column, column, condition_is_true, labels, printer, text, text_or, wide_column};
use crate::meta;
use crate::table::Printer;

pub fn cluster_trust_bundle() -> Printer {
    let columns = vec![column("SignerName", "string", "The signer that the bundle belongs to.")];
    printer(columns, |bundle| vec![meta::name(bundle).into(), text_or(bundle, "/spec/signerName", NONE).into()])
}

pub fn pod_certificate_request() -> Printer {
    let columns = vec![
        column("PodName", "string", "The pod that the certificate is for."),
        column("ServiceAccountName", "string", "The pod's ServiceAccount."),
        column("NodeName", "string", "The node that runs the pod."),
        column("SignerName", "string", "The name of the requested signer."),
        column("State", "string", "Pending, Issued, Denied or Failed."),
        wide_column("UnverifiedUserAnnotations", "string", "The annotations from the pod's volume."),
    ];
    printer(columns, |request| {
        let names = ["podName", "serviceAccountName", "nodeName", "signerName"];
        let mut cells = vec![meta::name(request).into()];
        cells.extend(names.map(|name| text(request, &format!("/spec/{name}")).into()));
        cells.push(first_true_condition(request, ["Issued", "Denied", "Failed"], "Pending").into());
        cells.push(labels(request, "/spec/unverifiedUserAnnotations").into());
        cells
    })
}

pub fn device_taint_rule() -> Printer {
    let columns = vec![
        column("Key", "string", "The key of the taint."),
        column("Value", "string", "The value of the taint."),
        column("Effect", "string", "The effect on claims that do not tolerate the taint."),
        column("TimeAdded", "string", "When the taint was added."),
        age_column(),
    ];
    printer(columns, |rule| {
        let mut cells = vec![meta::name(rule).into()];
        cells.extend(["key", "value", "effect"].map(|name| text(rule, &format!("/spec/taint/{name}")).into()));
        cells.extend([age_cell(text(rule, "/spec/taint/timeAdded")), age(rule)]);
        cells
    })
}

pub fn storage_version_migration() -> Printer {
    let columns = vec![
        column("Resource", "string", "The resource whose objects are migrated."),
        column("Status", "string", "Running, Succeeded, Failed or Unknown."),
    ];
    printer(columns, |migration| {
        let name =
            format!("{}.{}", text(migration, "/spec/resource/resource"), text(migration, "/spec/resource/group"));
        let state = first_true_condition(migration, ["Failed", "Succeeded", "Running"], "Unknown");
        vec![meta::name(migration).into(), name.trim_end_matches('.').into(), state.into()]
    })
}

fn first_true_condition(object: &Value, conditions: [&'static str; 3], otherwise: &'static str) -> &'static str {
    conditions.into_iter().find(|name| condition_is_true(object, name)).unwrap_or(otherwise)
}
