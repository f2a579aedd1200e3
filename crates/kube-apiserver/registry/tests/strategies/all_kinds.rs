//! Properties of every row of the table.

use std::collections::BTreeSet;

use serde_json::json;

use crate::samples::{Sample, name, samples};
use crate::support::{Rules, context};

#[test]
fn every_kind_has_a_sample_here() {
    // The API server's tests also create the samples, on 1.36, which does not serve these kinds by default.
    let newer = ["ClusterTrustBundle", "DeviceTaintRule", "PodCertificateRequest", "StorageVersionMigration"];
    let rows = registry::TABLE.iter().filter(|row| !newer.contains(&row.kind));
    let rows: BTreeSet<_> = rows.map(|row| (row.group, row.kind)).collect();
    let sampled: BTreeSet<_> = samples().into_iter().map(|(group, kind, _)| (group, kind)).collect();
    assert_eq!(rows, sampled);
}

#[test]
fn a_plain_object_is_accepted_defaults_once_and_may_be_written_again_unchanged() {
    let rows = |group: &str, kind: &str| -> Vec<_> {
        registry::TABLE.iter().filter(|r| r.group == group && r.kind == kind).collect()
    };
    let of_rows = |(group, kind, object): Sample| rows(group, kind).into_iter().map(move |row| (row, object.clone()));
    for (row, mut object) in samples().into_iter().flat_map(of_rows) {
        let (group, kind) = (row.group, row.kind);
        let rules =
            Rules::find(features::Features::DEFAULT, group, row.version, kind).expect("the table finds its own rows");
        let ctx = context();
        object["metadata"] = json!({"name": name(kind), "namespace": "default", "uid": "u-1"});

        rules.default(&mut object).expect("decodes");
        let once = object.clone();
        rules.default(&mut object).expect("decodes");
        assert_eq!(object, once, "{group} {kind}: defaulting twice is defaulting once");

        rules.prepare_create(&mut object, &ctx).expect("decodes");
        let errors = rules.validate_create(&object, &ctx).expect("decodes");
        assert!(errors.is_empty(), "{group} {kind}: {errors}");

        let mut again = object.clone();
        rules.default(&mut again).expect("decodes");
        assert_eq!(again, object, "{group} {kind}: what is stored is already defaulted");
        rules.prepare_update(&mut again, &object, &ctx).expect("decodes");
        assert_eq!(again, object, "{group} {kind}: an update with nothing new changes nothing");
        let errors = rules.validate_update(&again, &object, &ctx).expect("decodes");
        assert!(errors.is_empty(), "{group} {kind}: {errors}");
    }
}

#[test]
fn an_unknown_kind_has_no_rules() {
    assert!(Rules::find(features::Features::DEFAULT, "apps", "v1beta1", "Deployment").is_none());
    assert!(Rules::find(features::Features::DEFAULT, "example.com", "v1", "Deployment").is_none());
}
